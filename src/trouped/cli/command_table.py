"""Every `troupectl` command with its own flags. Parsing, help and completion derive from this.

It imports very little, because container health checks run `troupectl health` every few seconds.
"""

from functools import partial
from typing import Final

from trouped.cli.command import (
    CLUSTER,
    DATA_DIRECTORY,
    FILES,
    MEMBER,
    ONLY_LOCAL,
    UNIX_CODES,
    Command,
    ExitCodes,
)
from trouped.cli.shared_flags import ADDRESSES
from trouped.faults.verbs import VERBS, VERBS_HELP
from trouped.net.durations import duration_in, milliseconds
from trouped.net.go_syntax import MILLISECOND, SECOND, parse_int
from trouped.supervisor.config.pflag import Option


def _whole_number(text: str) -> int:
    if not text.replace("_", "").isdecimal():
        raise ValueError("expected a whole number of 0 or more")
    return int(text)


def _integer(text: str) -> int:
    """Parse an integer as Go does, except that a leading zero does not mean octal."""
    try:
        return int(text)
    except ValueError:
        return parse_int(text)


_count = partial(Option, kind="count", parse=_whole_number)
_int = partial(Option, kind="int", default=None, parse=_integer)
_seconds = partial(Option, kind="seconds", parse=lambda text: duration_in(text, SECOND))
_ms = partial(Option, kind="ms", parse=lambda text: duration_in(text, MILLISECOND))

_JSON: Final = ("simple", "json")
_TABLE: Final = ("simple", "table", "json")
_FIELDS: Final = ("simple", "json", "fields")
_PEER_URL: Final = "http://localhost:2380"

# fmt: off
_PREFIX: Final = Option("prefix", "bool", False, "all keys that begin with KEY")
_FROM_KEY: Final = Option("from-key", "bool", False, "all keys from KEY on, in byte order")
_PREV_KV: Final = Option("prev-kv", "bool", False, "also print the previous key and value")
_VALUE_ONLY: Final = Option("print-value-only", "bool", False, "leave the keys out")
_TRACE: Final = Option("trace", "bool", False, "also print the call's path through the cluster")
_key_command = partial(
    Command, target=CLUSTER, formats=_FIELDS, prints_keys=True, counts_arguments=False)
_KEYS: Final = (
    _key_command(
        "put", "[--] KEY [VALUE]", "store a key; without VALUE, read it from standard input",
        "greeting hello --endpoints localhost:2379", "etcdctl.keys:put", flags=(
            Option("lease", "string", "0", "attach the key to this lease, in hexadecimal"),
            _PREV_KV, _TRACE,
            Option("ignore-value", "bool", False, "keep the key's current value"),
            Option("ignore-lease", "bool", False, "keep the key's current lease"))),
    _key_command(
        "get", "KEY [RANGE_END]", "print a key or a range of keys",
        "/jobs/ --prefix --keys-only", "etcdctl.keys:get", flags=(
            _PREFIX, _FROM_KEY, _VALUE_ONLY, _TRACE,
            Option("rev", "int", 0, "read at this revision"),
            Option("limit", "int", 0, "print at most this many keys"),
            Option("keys-only", "bool", False, "leave the values out"),
            Option("count-only", "bool", False, "only count the keys; needs -w fields"),
            Option("order", "string", "", "ASCEND or DESCEND"),
            Option("sort-by", "string", "", "CREATE, KEY, MODIFY, VALUE or VERSION"),
            Option("consistency", "string", "l", "l for linearizable, s for serializable"),
            Option("min-create-rev", "int", 0, "only keys created at or after this revision"),
            Option("max-create-rev", "int", 0, "only keys created at or before this revision"),
            Option("min-mod-rev", "int", 0, "only keys last changed at or after this revision"),
            Option("max-mod-rev", "int", 0, "only keys last changed at or before this revision"))),
    _key_command(
        "del", "KEY [RANGE_END]", "delete a key or a range of keys",
        "/jobs/ --prefix", "etcdctl.keys:delete", is_destructive=True, flags=(
            _PREFIX, _FROM_KEY, _PREV_KV, _TRACE,
            Option("range", "bool", False, "delete up to RANGE_END without warning and delay"))),
    _key_command(
        "watch", "KEY [RANGE_END]", "print changes of a key or a range of keys as they happen",
        "/jobs/ --prefix --rev 2", "etcdctl.watch:run", flags=(
            _PREFIX, _PREV_KV,
            Option("rev", "int", 0, "start at this revision instead of the next one"),
            Option("progress-notify", "bool", False, "print the revision while nothing changes"))),
)

_SLOWEST: Final = (
    Option("over", "ms", 0.0, "only requests at least this slow (200ms, 0.5s)",
           alias="slower-than", parse=milliseconds),
    _count("limit", default=5, usage="show at most this many requests"),
)
_inspection = partial(Command, target=MEMBER, formats=_TABLE, exit_codes=UNIX_CODES)
_key_report = partial(
    Command, target=MEMBER, formats=_TABLE, prints_keys=True, prefers_endpoints=True,
    connects_if=ADDRESSES | {"user", "auth-jwt-token", "cacert", "cert"})
_LOAD: Final = (
    _inspection(
        "health", "", "exit with 0 if GET /health reports the member, or every endpoint, healthy",
        "--serializable", "health:run", flags=(
            _seconds("timeout", default=0.0, usage="the same as --command-timeout"),
            Option("serializable", "bool", False, "check only the member; do not require a quorum"),
            Option("cert", "string", "", "client certificate (default: a local member's own)"),
            Option("key", "string", "", "private key of the client certificate"))),
    _inspection(
        "doctor", "", "say what is wrong with the cluster, why, and what to do",
        "--endpoints m1:2379,m2:2379,m3:2379", "tools.doctor:run", prefers_endpoints=True,
        probes_members=True,
        flags=(Option("bundle", "string", "", "also save what a bug report needs to this file"),),
        details="It needs no quorum. Name all members to see both sides of a partition.\n"
                "Exit codes: 0 no critical finding, 1 a critical one, 2 invalid flag."),
    _inspection(
        "top", "", "show each actor's load, live; with --endpoints, of the whole cluster",
        "--once --endpoints localhost:2379", "member_commands:show_top",
        flags=(Option("once", "bool", False, "print one table and exit"),)),
    _inspection(
        "page", "", "print the status page's URL, with a local member's fault key",
        "--data-dir m1.etcd", "member_commands:show_page"),
    _inspection(
        "explain", "[KEY]", "explain a key, lock or lease ID; without one, the slowest requests",
        "/jobs/lock", "tools.explain_key:run",
        details="A lease ID is hexadecimal, as etcdctl prints it.\n"
        "Only a number of 17 to 19 digits is read as decimal.", flags=(
            *_SLOWEST,
            Option("kept", "bool", False, "only those that gateways kept, newest first"))),
    _inspection(
        "trace", "", "print the slowest requests' timelines as JSON for ui.perfetto.dev",
        "--over 100ms --limit 3", "member_commands:show_traces", flags=_SLOWEST, formats=_JSON),
    _key_report(
        "usage", "[BACKUP]", "show the space that keys take by prefix, in a member or a backup",
        "--prefix /registry/ --depth 1", "tools.space:usage", reads_argument=True, flags=(
            Option("prefix", "string", "", "measure only the keys that start with this"),
            Option("separator", "string", "/", "the byte that ends a prefix"),
            Option("depth", "int", 3, "levels of prefixes to show"),
            Option("limit", "int", 30, "show this many of the largest prefixes and keys"))),
    _key_report(
        "hot", "", "show the last minute's busiest keys and clients, over all --endpoints",
        "--endpoints m1:2379,m2:2379,m3:2379", "tools.space:hot",
        flags=(Option("limit", "int", 10, "rows of each table"),)),
)

_VALUES: Final = Option("values", "bool", False, "also show values; needs a local member")
_FAULT_KEY: Final = Option(
    "fault-key", "string", "", "the key of the member at --endpoints (or TROUPED_FAULT_KEY)")
_MATCH: Final = (
    Option("type", "string", "", "only messages of this type, such as Apply, MsgApp or Put"),
    Option("from", "string", "", "only messages from this actor or member, or from clients"),
    Option("prefix", "string", None, "only calls or messages with a key that has this prefix"),
)
_ACTORS: Final = (
    _inspection("tree", "", "show the actors, their states and their restarts",
                "--data-dir m1.etcd", "member_commands:show_tree"),
    _inspection("edges", "", "show message rates between actors, busiest first",
                "-w json", "member_commands:show_edges"),
    _inspection("events", "", "show recent actor starts, exits and kills",
                "--follow", "member_commands:show_events", local_flags=("follow",),
                flags=(Option("follow", "bool", False, "keep printing; needs a local member"),)),
    _inspection("peek", "ACTOR", "show an actor's current message and mailbox, even if it is stuck",
                "applier", "member_commands:show_mailbox", local_flags=("values",),
                flags=(_VALUES, Option("full", "bool", False, "show each message, and raw state"))),
    _inspection(
        "break", "ACTOR", "suspend an actor before its next matching message",
        "applier --prefix /config/", "fault_commands:set_breakpoint", is_destructive=True,
        details="It needs --enable-faults. Go on with peek, step and resume.", flags=(
            *_MATCH, _FAULT_KEY,
            _int("count", usage="stop before this many messages (default 1)"),
            _seconds("for", default=None, usage="when breakpoint and pause expire (default 60)"))),
    _inspection(
        "step", "ACTOR [N]", "let a suspended actor handle its next message, or N of them",
        "applier", "fault_commands:step_actor", local_flags=("values",), is_destructive=True,
        flags=(_VALUES, _FAULT_KEY)),
    _inspection("resume", "ACTOR", "let a paused actor run on, until its next breakpoint",
                "applier", "fault_commands:end_faults", flags=(_FAULT_KEY,)),
    _inspection("recorder", "ACTOR", "show an actor's last messages, even if it is dead",
                "applier --last 20", "member_commands:show_recorder",
                flags=(_count("last", default=0, usage="show only this many"),)),
    _inspection("state", "ACTOR", "show an actor's own summary of its state",
                "transport", "member_commands:show_state"),
    _inspection(
        "tap", "ACTOR", "stream the messages that an actor receives and sends",
        "raft-node --type Propose --for 5s", "member_commands:show_tap", local_flags=("values",),
        flags=(
            Option("type", "strings", (), "only messages of these types"),
            Option("from", "strings", (), "only messages to or from these actors or members"),
            Option("slots", "bool", False, "also show changes of the shared slots that it reads"),
            _count("limit", default=0, usage="exit after this many messages"),
            _seconds("for", default=0.0, usage="exit after this time"),
            Option("values", "bool", False, "show keys and values; needs a local member"))),
    _inspection("crash list", "", "list the crash reports, also of a stopped member",
                "--data-dir m1.etcd", "member_commands:list_crashes"),
    _inspection("crash show", "[NAME]", "show the latest crash report, or one by name or prefix",
                "--data-dir m1.etcd", "member_commands:show_crash"),
)

_NOT_LOCKED: Final = Option("timeout", "duration", 0, "no effect: backup files are not locked")
_IDENTITY: Final = Option("identity", "stringArray", (), "file of private keys, or - for stdin")
_RESTORE: Final = (
    Option("data-dir", "string", "", "the data directory to create (default: NAME.etcd)"),
    Option("wal-dir", "string", "", "where the Raft log goes (default: in the data directory)"),
    Option("name", "string", "default", "the member's name"),
    Option("initial-cluster", "string", f"default={_PEER_URL}",
           "NAME=URL of all members of the new cluster; each restores the same file"),
    Option("initial-cluster-token", "string", "etcd-cluster", "the new cluster's token"),
    Option("initial-advertise-peer-urls", "string", _PEER_URL, "this member's peer URLs"),
    Option("skip-hash-check", "bool", False, "accept a file copied from a data directory"),
    Option("bump-revision", "uint", 1_000_000_000,
           "raise the revision by this much, and compact the history; 0: keep both"),
    Option("mark-compacted", "bool", False, "implied by --bump-revision"),
    Option("initial-memory-map-size", "uint", 0, "no effect"),
)
_POINT_IN_TIME: Final = (
    Option("to-revision", "uint", 0, "the revision (default: the newest)"),
    Option("to-time", "string", "", "the last state at this time, as in 2026-01-31T12:00:00Z"),
)
_snapshot = partial(Command, counts_arguments=False)
_BACKUPS: Final = (
    _snapshot("snapshot save", "FILE", "save a backup of a running member",
              "backup.db --endpoints localhost:2379", "tools.snapshot:save", CLUSTER,
              (Option("allow-stale", "bool", False, "save without a quorum; writes may be missing"),
               Option("recipient", "strings", (), "encrypt for these age public keys (age1...)"),
               Option("recipients-file", "stringArray", (), "encrypt for the keys in this file"))),
    _snapshot("snapshot restore", "FILE", "create a data directory from a trouped or etcd backup",
              "backup.db --data-dir restored.etcd", "tools.snapshot_restore:restore_file", FILES,
              (*_RESTORE, _IDENTITY, _NOT_LOCKED), is_destructive=True),
    Command("snapshot salvage", "FILE", "save what can be verified in a damaged data directory",
            "--data-dir m1.etcd rescued.db", "tools.salvage:run", DATA_DIRECTORY,
            (Option("data-dir", "string", "", "the stopped member's directory; it is only read"),
             Option("wal-dir", "string", "", "the member's --wal-dir, if it has one")),
            details="It lists the keys and revisions that are or may be lost. It exits with 0 if\n"
                    "there are none, with 3 if there are, and with 1 if it wrote no FILE."),
    Command("snapshot rescue", "FILE", "save a backup from a member whose data has been deleted",
            "/tmp/rescued.db", "tools.rescue:run", ONLY_LOCAL,
            details="The member must still be running. FILE is written as the member's user,\n"
                    "and its directory needs room for about twice the database."),
    _snapshot("snapshot status", "FILE", "print hash, revision, keys and size of a backup",
              "backup.db -w table", "tools.snapshot:status", FILES, (_IDENTITY, _NOT_LOCKED),
              (*_TABLE, "fields")),
    _snapshot("snapshot hashkv", "FILE", "print the HashKV of a backup",
              "backup.db --rev 100", "tools.snapshot:hashkv", FILES,
              (Option("rev", "uint", 0, "hash up to this revision (default: all)"), _IDENTITY,
               _NOT_LOCKED),
              (*_TABLE, "fields")),
    _snapshot("snapshot version", "", "print the version of etcd's file format",
              "", "tools.snapshot:version", FILES),
    Command("backup list", "URL", "show the revisions and times in a continuous backup",
            "s3://bucket/prod", "tools.backup:show_chains", FILES, formats=_JSON),
    Command("backup verify", "URL", "check every object, and replay every chain",
            "/var/backups/trouped", "tools.backup:verify", FILES, (_IDENTITY,),
            details="Without --identity, an encrypted chain is only compared with its checksums."),
    Command("backup restore", "URL", "create a data directory or a snapshot file",
            "s3://bucket/prod --to-revision 1200 --output a.db", "tools.backup:restore_target",
            FILES, (*_POINT_IN_TIME, *_RESTORE, _IDENTITY,
                    Option("output", "string", "", "write this snapshot file, not a directory"),
                    Option("allow-missing-v2-keys", "bool", False,
                           "restore a point whose v2 keys are incomplete")),
            details="With --output, `snapshot restore` adds the default --bump-revision later.",
            is_destructive=True),
    Command("backup export", "URL", "print keys as they were",
            "s3://bucket/prod --to-revision 1200 --prefix /jobs/", "tools.backup:export", FILES,
            (*_POINT_IN_TIME, _VALUE_ONLY, _IDENTITY,
             Option("prefix", "string", "", "print the keys with this prefix (default: all)")),
            _FIELDS, prints_keys=True),
)

_WAIT: Final = Option("wait", "duration", 600 * SECOND, "how long to wait for the outcome")
_ADMINISTRATION: Final = (
    Command("leave", "[NAME|ID]", "remove a member, by default the one at --endpoints",
            "m3 --endpoints m1:2379", "tools.leave:run", CLUSTER,
            (Option("wait", "duration", 30 * SECOND, "how long to retry while unhealthy"),
             Option("data-dir", "string", "", "a read replica on this machine; needs no login"),
             Option("yes", "bool", False, "do not ask for confirmation", alias="-y")),
            details="On a terminal, it asks first.",
            is_destructive=True),
    Command("follow status", "", "show the lag of a live migration, and compare HashKV",
            "--compare=false", "tools.follow:status", CLUSTER,
            (Option("compare", "bool", True, "compare HashKV, which reads all keys"), _WAIT),
            _JSON),
    Command("follow promote", "", "fence the source of a live migration, and take over",
            "--endpoints new1:2379", "tools.follow:promote", CLUSTER,
            (Option("force", "bool", False, "promote although the source is gone"), _WAIT), _JSON,
            is_destructive=True),
    Command("defrag", "", "defragment the database of a stopped member",
            "--data-dir m1.etcd", "tools.defrag:run", DATA_DIRECTORY, (
                Option("data-dir", "string", "", "the member's data directory (required)"),
                Option("timeout", "duration", 10 * SECOND, "wait for its lock; 0: no limit")),
            details="With --endpoints or --cluster instead of --data-dir, this runs etcdctl.",
            counts_arguments=False, is_destructive=True),
    _inspection("keygen", "DIR NAME", "write the CURVE keys NAME.secret and NAME.pub of a member",
                "keys m1", "member_commands:generate_curve_keys", target=FILES, formats=_JSON),
    Command("completion", "SHELL", "print a completion script for bash, zsh or fish",
            "bash", "completion:run", FILES, choices=("bash", "zsh", "fish"),
            details="bash, zsh: source <(troupectl completion SHELL)\n"
                    "fish:      troupectl completion fish | source"),
    Command("help", "[COMMAND...]", "show a command's flags and an example",
            "snapshot save", "help:run", FILES, exit_codes=UNIX_CODES),
    Command("version", "", "print the version", "", "help:print_version", FILES),
)

_ISOLATION: Final = (
    Option("class", "string", "", "run MODULE:CLASS in the place of trouped's own actor"),
    Option("keep", "string", "", "keep the data and the log output in this directory"),
)
_TESTING: Final = (
    _inspection(
        "fault", "VERB [TARGET]", "inject a fault into client calls, an actor, the disk or a link",
        "slow applier --ms 50 --for 30s", "fault_commands:inject_fault", is_destructive=True,
        formats=_JSON, choices=VERBS, details=VERBS_HELP, local_flags=("at-start",), flags=(
            _FAULT_KEY, *_MATCH,
            _seconds("for", default=None, usage="the fault's duration (default 10, at most 3600)"),
            Option("method", "strings", None, "affect only these RPCs, such as Put or Txn"),
            Option("error", "string", None,
                   "the error that the client gets: timeout (default), no-leader, leader-changed, "
                   "too-many-requests, or a gRPC code such as unavailable"),
            _ms("ms", default=None, usage="the delay of slow, delay, fsync-slow and client faults"),
            Option("p99", "ms", None,
                   "for slow, instead of --ms: delay one message in 50 by this much, which raises "
                   "the actor's p99 but not its median (200ms, 0.5s; at most 1s)",
                   parse=milliseconds),
            Option("ratio", "float", None, "share of messages or calls (default 1)", parse=float),
            _int("count", usage="affect at most this many; for flood, how many messages to send"),
            _int("bytes", usage="memory for hog (default 256 MiB), or bytes/s for throttle"),
            Option("at-start", "bool", None, "for crash: at every start, until the member stops"))),
    _inspection("heal", "", "end all faults, breakpoints and pauses of a member",
                "--data-dir m1.etcd", "fault_commands:end_faults", flags=(_FAULT_KEY,)),
    Command(
        "fault-matrix", "", "measure what clients notice of each fault, in temporary members",
        "--role follower --actor applier --fault kill,suspend", "tools.matrix:run",
        DATA_DIRECTORY, (
            Option("role", "strings", (), "single, leader or follower (default: all)"),
            Option("actor", "strings", (), "only the faults of these actors"),
            Option("fault", "strings", (), "only these faults")),
        exit_codes=UNIX_CODES,
        details="A role takes about five minutes. It exits with 1 if the manual says otherwise."),
    Command(
        "scenario", "FILE", "run a load and timed faults, and check the history",
        "partitions.yaml --report partitions.html", "tools.scenario:run", CLUSTER, (
            Option("report", "string", "", "the HTML report (default: FILE's name + .html)"),
            Option("dry-run", "bool", False, "only validate the file, and print what it would do"),
            Option("binary", "string", "", "the program to start as a member, such as etcd"),
            Option("logs", "string", "", "a directory for copies of the started members' logs"),
            Option("fault-key", "strings", (),
                   "with --endpoints: the first one's fault key, or a key for each "
                   "(or TROUPED_FAULT_KEY)"),
            Option("prefix", "string", "/trouped-scenario/", "the load's keys are below this")),
        exit_codes=ExitCodes(2, 2, failure=2),
        details="It checks linearizability, watch order and lost writes. It starts its own\n"
                "cluster unless --endpoints is given on the command line.\n"
                "Exit codes: 0 passed, 1 violated, 2 could not run, 3 undecided."),
    _inspection(
        "isolate", "ACTOR [-- FLAG...]", "run one actor in isolation, with scripted neighbours",
        "lessor --script lease.jsonl", "tools.isolate:run", target=DATA_DIRECTORY, formats=_JSON,
        details="FLAGs are those of trouped. The output is always JSON.\n"
                "Exit codes: 1 expectation, replay or actor failed, 2 invalid script or flag.",
        flags=(
            Option("data-dir", "string", "", "start from a copy of this directory (default: none)"),
            Option("script", "string", "", "run the commands in this file; - is standard input"),
            Option("replay", "string", "", "replay a file of troupectl record, or of tap --json"),
            Option("virtual-time", "bool", False, "use a virtual clock, so that no wait is real"),
            _seconds("seconds", default=0.0, usage="exit after this time"),
            *_ISOLATION)),
    _inspection(
        "record", "ACTOR FILE", "restart a local actor and record it, for replay",
        "applier applier.rec --for 10s", "tools.record:run", target=ONLY_LOCAL,
        details="ACTOR is applier, lessor, compactor or raft-node. Protect FILE like a backup.",
        flags=(
            _seconds("for", default=0.0, usage="end after this time (default: at Ctrl-C)"),
            Option("max-bytes", "uint", 256 << 20, "end at this size, before compression"))),
    _inspection(
        "replay", "ACTOR FILE", "run an actor on a recording, and compare its outputs",
        "applier applier.rec", "tools.isolate:replay_recording", target=DATA_DIRECTORY,
        formats=_JSON, flags=_ISOLATION,
        details="The output is always JSON. It exits with 1 at the first difference."),
)

ETCDCTL_DESTRUCTIVE: Final = (
    "check", "compaction", "downgrade", "make-mirror", "move-leader", "txn")
ETCDCTL_COMMANDS: Final = (
    "alarm", "auth", "elect", "endpoint", "lease", "lock", "member", "options", "role", "user",
    *ETCDCTL_DESTRUCTIVE)
"""The commands for which troupectl runs etcdctl (etcdctl/delegation.py)."""
EVERYDAY: Final = (
    "put", "get", "del", "watch", "doctor", "explain", "top", "peek", "page", "snapshot save",
    "fault", "heal")
"""What `troupectl` shows without arguments, on one screen."""
SPECIALIZED: Final = (
    "trace", "tree", "edges", "events", "recorder", "state", "crash list", "snapshot salvage",
    "snapshot rescue", "snapshot hashkv", "snapshot version", "keygen", "completion", "version",
    "fault-matrix", "record", "replay")
"""What `troupectl --help` only names, because it is rarely needed or another command covers it."""
MEANT: Final = {
    "pause": ("fault suspend ACTOR", "break ACTOR"),
    "suspend": ("fault suspend ACTOR", "break ACTOR"),
    "slow": ("explain", "fault slow ACTOR"),
    "save": ("snapshot save FILE",),
    "restore": ("snapshot restore FILE", "backup restore URL"),
    "status": ("doctor", "endpoint status"),
}
"""Words that users try as commands, and what they mean. The nearest spelling would mislead."""
# fmt: on

SECTIONS: Final = {
    "Keys": _KEYS,
    "Health and load": _LOAD,
    "Actors": _ACTORS,
    "Backups": _BACKUPS,
    "Administration": _ADMINISTRATION,
    "Testing": _TESTING,
}
COMMANDS: Final = tuple(command for section in SECTIONS.values() for command in section)
