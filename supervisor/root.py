"""The supervisor: starts the actors, restarts failed ones, kills stuck ones, stops them in order.

It runs as the actor named `root`, in the member's main process.

Owns      the supervision tree, the log outputs, the listening sockets and the data directory lock.
Receives  ChildForked, ChildExited, LogWritten, StopRequested, Tick (see root_inbox.py).
Sends     `stop` to the children's control mailboxes; signals.
Crashes   never because of a child. If a child exceeds its restart intensity, the supervisor stops
          the member and exits with that child's exit code, leaving the decision to the service
          manager. A gateway is restarted without limit unless it cannot start (see spec.py).
          If any child finds wrong data, the supervisor kills all of them at once. If the member's
          files have been deleted, it stops all but the gateways, which then refuse their clients.

Incarnation n+1 of a child starts only after waitpid has reaped incarnation n. The supervisor does
not fork children itself (the zygote does), and it blocks only on its own inbox.
"""

import gc
import os
import random
import signal
import time
from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

import pykka

from trouped.actors.peering.admission import REMOVED_EXIT_CODE
from trouped.actors.runtime.base import RESTART_EXIT_CODE
from trouped.actors.shared.applier_state import ApplierState
from trouped.actors.shared.archiver_state import ArchiverState
from trouped.actors.shared.gateway_state import GatewayState
from trouped.actors.shared.raft_state import RaftState
from trouped.base.actor_config import ActorConfig
from trouped.daemon.log_sink import LogSink
from trouped.net.listen import stop_listening
from trouped.storage.fs.claims import DELETED_EXIT_CODE
from trouped.storage.fs.failures import DAMAGE_MANUAL, IO_ERROR_EXIT_CODE, STORAGE_EXIT_CODE
from trouped.storage.fs.quarantine import QUARANTINE_EXIT_CODE
from trouped.supervisor.deleted_data import find_deletion, hold_database
from trouped.supervisor.faults.injection import SupervisorFaults
from trouped.supervisor.load_history import LoadHistory
from trouped.supervisor.logs.crash_record import ExitRecord, describe_decision
from trouped.supervisor.logs.crash_report import CrashReporter
from trouped.supervisor.logs.tracebacks import DUMP_SECONDS, StackDump, last_error, trace_path
from trouped.supervisor.oom_kills import OomKill, OomKills
from trouped.supervisor.root_inbox import (
    TICK_SECONDS,
    ChildExited,
    ChildForked,
    LogWritten,
    RootInbox,
    StopRequested,
)
from trouped.supervisor.runnable_time import RunnableClock
from trouped.supervisor.spawn.zygote_client import ZygoteClient
from trouped.supervisor.spec import ChildSpec
from trouped.supervisor.startup.sd_notify import InitDaemon
from trouped.supervisor.strategy import Escalate, History, Restart, child_ended, next_backoff
from trouped.supervisor.tree import MESSAGE_NAMES
from trouped.supervisor.vitals import SupervisorVitals
from trouped.supervisor.watchdog import StuckDetector
from trouped.transport.local.address import mailbox_address
from trouped.transport.local.cgroup import Cgroup
from trouped.transport.local.control import ControlClient, ControlServer
from trouped.transport.local.exit_notice import write_notice
from trouped.transport.local.mailbox import Tick
from trouped.transport.shm.table import Cell, SharedTable, State

REFUSING_RESTART_SECONDS: Final = 0.5
STOP_SECONDS: Final = 1.3
STOP_SECONDS_MAX: Final = 8.0
"""The hard time limit for a shutdown, which applies even if the children get no CPU time.

It is below the 10 s after which container runtimes kill a container that is being stopped.
"""
STOP_PAUSE_SECONDS: Final = 0.3
"""If the supervisor itself pauses this long, the stopping children's grace periods begin again.

The pause may have held up the order to stop, or the whole machine.
"""
EVENTS_MAX: Final = 100
ZYGOTE: Final = ChildSpec(
    name="zygote",
    module="trouped.supervisor.spawn.zygote",
    exit_code=88,
    reason="forks every child",
)


@dataclass(slots=True, kw_only=True)
class Child:
    """The supervisor's bookkeeping for one child: its policy, pid, exit history and timers.

    The timers say when the child is to be restarted or killed.
    """

    spec: ChildSpec
    history: History
    pid: int = 0
    incarnation: int = 0
    start_at: float | None = None
    last_reason: str = ""
    last_exit: str = ""
    """`last_reason`, followed by the exception if there was one."""
    was_out_of_memory: bool = False
    control: ControlClient | None = None
    stopping: RunnableClock | None = None
    """Measures the time since the child was asked to stop, excluding waits for a CPU."""
    killed: bool = False
    dump: StackDump | None = None
    """Set from when the child is found stuck until it is killed."""
    stuck_seconds: float = 0.0


@dataclass(slots=True, kw_only=True)
class SupervisorEnvironment:
    """What the supervisor needs to run a member's actors, as prepared during startup.

    That includes the directories, the actors' configuration, and the descriptors of the listening
    sockets, the data directory lock and the log pipe.
    """

    run_dir: Path
    data_dir: Path
    member_name: str
    config: ActorConfig
    sockets: Mapping[str, Sequence[int]] = field(default_factory=dict)
    lock_fd: int = -1
    log_read_fd: int = -1
    log_write_fd: int = -1
    zygote_within: float = 15.0
    """The seconds within which the zygote must fork a requested child, or be killed as stuck.

    Time that the zygote spends waiting for a CPU does not count.
    """
    notify_socket: str = ""
    """The value of NOTIFY_SOCKET; see startup/sd_notify.py."""


DIRECT_LINKS: Final = "trouped.actors.raft_node.peer_connections"
"""The module for the raft node's direct connections to its peers.

In a cluster of several members, the zygote preloads it along with the actor modules, so that a
killed raft node restarts quickly.
"""


class RootActor(pykka.ThreadingActor):
    """The supervisor of all actors of one member. Runs on the main thread of its process."""

    def __init__(
        self,
        specs: Sequence[ChildSpec],
        environment: SupervisorEnvironment,
        shm: SharedTable,
        sink: LogSink,
    ) -> None:
        self._environment = environment
        self._shm = shm
        self._sink = sink
        self._children = {spec.name: Child(spec=spec, history=History(spec)) for spec in specs}
        self._pids: dict[int, Child] = {}
        self._early_exits: dict[int, int] = {}
        self._events: deque[dict[str, Any]] = deque(maxlen=EVENTS_MAX)
        self._load_history = LoadHistory(shm, time.monotonic())
        self._vitals = SupervisorVitals(shm, environment.config, environment.run_dir)
        self._stopping_since: float | None = None
        self._last_stop_check = 0.0
        self._random = random.SystemRandom()
        self._zygote_history = History(ZYGOTE)
        self._zygote_wait: RunnableClock | None = None
        self._zygote_last_reason = ""
        self._oom_kills = OomKills(Cgroup(), self._unkilled_pids, self._others_killed)
        descriptors = {
            environment.log_write_fd,
            *(fd for fds in environment.sockets.values() for fd in fds),
        }
        if environment.lock_fd >= 0:
            descriptors.add(environment.lock_fd)
        modules = sorted({spec.module for spec in specs})
        if len(environment.config.initial_cluster) > 1:
            modules.append(DIRECT_LINKS)
        self._faults = SupervisorFaults(
            environment.run_dir, self._pid_of, enabled=environment.config.enable_faults
        )
        self._zygote_client = ZygoteClient(
            member_name=environment.member_name,
            modules=modules,
            descriptors=descriptors,
            output=environment.log_write_fd,
            broken=lambda: self._faults.crashes_at_start(ZYGOTE.name),
            failed=self._log_zygote_failure,
        )
        self._watchdog = StuckDetector(shm)
        self._init_daemon = InitDaemon(environment.notify_socket, shm, sink)
        self._crashes = CrashReporter(environment.run_dir, environment.data_dir)
        self._listening = dict(environment.sockets)
        self._held_database: list[str] = []
        self._refusing: dict[str, ControlClient | None] = {}
        """The gateways that run on after the member's files have been deleted."""
        self._awaits_operator = False
        self._is_halting = False
        self.was_asked_to_stop = False
        self.exit_code = 0
        self.failure: BaseException | None = None
        super().__init__()

    actor_inbox: RootInbox

    def _create_actor_inbox(self) -> RootInbox:  # type: ignore[override]
        return RootInbox(self._zygote_client, self._environment.log_read_fd, self._vitals.pauses)

    def serve(self) -> None:
        """Run the supervisor on the calling thread until the member has stopped.

        Afterwards, `exit_code` holds the member's exit code, and `failure` holds the exception that
        crashed the supervisor, if there was one.
        """
        self._start_actor_loop()

    def _start_actor_loop(self) -> None:
        control = ControlServer(
            self._environment.run_dir / "root.ctl",
            {
                "tree": lambda _: self.tree(),
                "events": lambda _: {"events": list(self._events)},
                "history": lambda request: self._load_history.since(request["seconds"]),
                "vitals": lambda _: dict(self._vitals.read()),
                "settings": lambda _: self._vitals.settings(),
                "stats": lambda _: self.stats(),
                "fault": self._faults.order,
                "held-database": lambda _: {"links": self._held_database},
            },
        )
        control.start()
        self._shm.set("root", Cell.PID, os.getpid())
        self._shm.set("root", Cell.INCARNATION, 1)
        self._shm.set("root", Cell.STATE, State.RUNNING)
        for child in self._children.values():
            self._start(child)
        gc.freeze()
        gc.enable()
        self._actor_loop()

    def on_receive(self, message: Any) -> None:
        """Dispatch one message from the inbox."""
        if type(message) is LogWritten:
            self._sink.feed(message.data)
        elif type(message) is Tick:
            self._tick(message.now)
            if not self._may_rest(message.now):
                self.actor_inbox.wake_at(message.now + TICK_SECONDS)
        elif type(message) is ChildForked:
            self._forked(message)
        elif type(message) is ChildExited:
            self._exited(message)
        elif type(message) is StopRequested:
            self._stop_requested(message)
        else:
            raise AssertionError(f"root was sent {message!r}")

    # --- starting ---------------------------------------------------------------------------------

    def _start(self, child: Child) -> None:
        spec, environment = child.spec, self._environment
        child.incarnation += 1
        child.start_at = None
        child.killed = False
        child.dump = child.control = child.stopping = None
        child.stuck_seconds = 0.0
        if self._awaits_operator:
            self._refusing[spec.name] = None
        self._watchdog.started(spec.name, time.monotonic())
        for cell, value in (
            (Cell.INCARNATION, child.incarnation),
            (Cell.STATE, State.STARTING),
            (Cell.STARTED_NS, time.clock_gettime_ns(time.CLOCK_BOOTTIME)),
            (Cell.TAG, 0),
        ):
            self._shm.set(spec.name, cell, value)
        sockets = {k: list(v) for k, v in environment.sockets.items() if k in spec.listens}
        close = [
            fd for k, fds in environment.sockets.items() if k not in spec.listens for fd in fds
        ]
        if environment.lock_fd >= 0 and not spec.keeps_lock:
            close.append(environment.lock_fd)
        self._zygote_client.order(
            {
                "name": spec.name,
                "module": spec.module,
                "incarnation": child.incarnation,
                "run_dir": str(environment.run_dir),
                "data_dir": str(environment.data_dir),
                "member_name": environment.member_name,
                "config": environment.config.to_dict(),
                "sockets": sockets,
                "lock_fd": environment.lock_fd if spec.keeps_lock else -1,
                "log_fd": environment.log_write_fd,
                "root_pid": os.getpid(),
                "close": close,
                "oom_score_adj": spec.oom_score_adj,
                "nice": spec.nice,
                "is_data_deleted": self._awaits_operator,
                "crash": self._faults.crashes_at_start(spec.name),
            }
        )

    def _forked(self, message: ChildForked) -> None:
        child = self._children[message.name]
        self._zygote_wait = None
        assert message.incarnation == child.incarnation, message
        child.pid = message.pid
        self._watchdog.started(message.name, time.monotonic())
        self._pids[message.pid] = child
        self._record_event("started", message.name, incarnation=child.incarnation)
        # Set after recording the event, so that a reader that sees the pid also finds the event.
        self._shm.set(message.name, Cell.PID, message.pid)
        early = self._early_exits.pop(message.pid, None)
        if early is not None:
            self._child_exited(child, early)
        elif self._stopping_since is not None and message.name not in self._refusing:
            self._kill(child)

    # --- exits ------------------------------------------------------------------------------------

    def _exited(self, message: ChildExited) -> None:
        child = self._pids.get(message.pid)
        if child is not None:
            self._child_exited(child, message.status)
        elif message.pid in self._zygote_client.pids:
            self._zygote_ended(message)
        elif self._zygote_client.awaits_answers:
            self._early_exits[message.pid] = message.status

    def _zygote_ended(self, message: ChildExited) -> None:
        reason, details = self._explain_exit("root", message.pid, message.status)
        self._zygote_last_reason = reason
        self._zygote_client.pids.discard(message.pid)
        self._faults.exited(ZYGOTE.name, message.pid, was_stuck=False)
        if self._stopping_since is not None:
            return
        now = time.monotonic()
        self._sink.log("warn", "zygote ended, starting a new one", reason=reason)
        self._record_event("exited", ZYGOTE.name, pid=message.pid, reason=reason, **details)
        decision = child_ended(self._zygote_history, now, self._random.random)
        if isinstance(decision, Escalate):
            self._escalate(self._zygote_history, decision, now, reason)

    def _log_zygote_failure(self, error: OSError) -> None:
        self._sink.log("error", "cannot start a zygote process, retrying", error=str(error))

    def _child_exited(self, child: Child, status: int) -> None:
        name, pid = child.spec.name, child.pid
        reason, details = self._explain_exit(name, pid, status)
        self._pids.pop(pid, None)
        self._faults.exited(name, pid, was_stuck=bool(child.stuck_seconds))
        child.last_reason, child.was_out_of_memory = reason, bool(details)
        run_dir = self._environment.run_dir
        error = last_error(run_dir, name, child.incarnation) if os.WIFEXITED(status) else ""
        child.last_exit = f"{reason}: {error}" if error else reason
        child.pid = 0
        self._shm.set(name, Cell.PID, 0)
        self._shm.set(name, Cell.LAST_EXIT, status)
        mailbox = mailbox_address(run_dir, name, child.incarnation)
        with suppress(OSError):  # the child may have exited before it created its mailbox
            os.unlink(mailbox.removeprefix("ipc://"))
        self._record_event("exited", name, incarnation=child.incarnation, reason=reason, **details)
        self._load_history.mark("restart", actor=name, reason=child.last_reason)
        code = os.waitstatus_to_exitcode(status)
        if self._stopping_since is None and (deletion := self._find_deletion(code, error)):
            self._await_operator(deletion)
        if code == QUARANTINE_EXIT_CODE and not (self._is_halting or self._awaits_operator):
            self._halt(name)
        if self._stopping_since is not None:
            self._shm.set(name, Cell.STATE, State.STOPPED)
            if self._awaits_operator and child.spec.serves_clients:  # it answers liveness probes
                self._sink.log("warn", "actor ended, restarting", actor=name, reason=reason)
                child.start_at = time.monotonic() + REFUSING_RESTART_SECONDS
            self._stop_next()
            return
        if code == RESTART_EXIT_CODE:  # it counts against no limit
            self._sink.log("info", "restarting an actor to begin or end a recording", actor=name)
            self._start(child)
            return
        now, failed_to_start = time.monotonic(), self._failed_to_start(child, status)
        decision = child_ended(
            child.history, now, self._random.random, failed_to_start=failed_to_start
        )
        if code in child.spec.final_exit_codes:
            decision = Escalate(code)
        elif code == IO_ERROR_EXIT_CODE:
            decision = Escalate(STORAGE_EXIT_CODE)
        if decision == Escalate(REMOVED_EXIT_CODE):  # not a crash: no report, and exit code 0
            self._shm.set(name, Cell.STATE, State.STOPPED)
            self._sink.log(
                "info",
                "this member was removed from its cluster, stopping",
                advice="to join again, start with an empty data directory, after `etcdctl member "
                "add` or with --manage-members; in Kubernetes, delete the pod's "
                "PersistentVolumeClaim and then the pod, or lower the replicas to retire it",
            )
            self._begin_stop()
            return
        shm = self._shm.copy()  # copied before a restart resets the child's slots
        ended = self._exit_record(child, pid, decision, now)
        if isinstance(decision, Escalate):
            self._shm.set(name, Cell.STATE, State.FAILED)
            self._report(ended, shm)
            self._escalate(child.history, decision, now, child.last_reason)
            return
        restarts = self._shm.get(name, Cell.RESTARTS) + 1
        self._shm.set(name, Cell.RESTARTS, restarts)
        self._sink.log(
            "warn",
            "actor ended, restarting",
            actor=name,
            reason=child.last_reason,
            restarts=restarts,
            delay_ms=round(decision.delay * 1000),
        )
        if decision.delay:
            self._shm.set(name, Cell.STATE, State.BACKOFF)
            child.start_at = now + decision.delay
            self.actor_inbox.wake_at(child.start_at)
            self._report(ended, shm)
        else:
            self._start(child)
            self._report(ended, shm)

    def _explain_exit(self, block: str, pid: int, status: int) -> tuple[str, dict[str, Any]]:
        """Return the reason for an exit, and its event's further fields.

        An out-of-memory kill is counted in the shared memory of the actor named `block`.
        """
        kill = self._oom_kills.explain(pid, status)
        reason = f"{_reason(status)}: {kill}" if kill else _reason(status)
        if kill is None or not kill.is_certain:
            return reason, {}
        self._shm.set(block, Cell.OOM_KILLS, self._shm.get(block, Cell.OOM_KILLS) + 1)
        return reason, {"out_of_memory": True}

    def _unkilled_pids(self) -> list[int]:
        """Return the pids of the zygote and of the children that the supervisor has not killed."""
        children = (pid for pid, child in self._pids.items() if not child.killed)
        return [*children, *self._zygote_client.pids, *self._early_exits]

    def _others_killed(self, count: int, kill: OomKill) -> None:
        if not kill.limit_bytes:  # the cgroup may hold every process of the machine
            return
        total = self._shm.get("root", Cell.OTHER_OOM_KILLS) + count
        self._shm.set("root", Cell.OTHER_OOM_KILLS, total)
        text = "out of memory: the kernel killed a process in this member's cgroup"
        self._sink.log("warn", text, kills=count, advice=kill.advice)
        reason = f"killed by SIGKILL: out of memory; {kill.advice}"
        self._record_event("killed", "other", reason=reason, kills=count, out_of_memory=True)

    def _failed_to_start(self, child: Child, status: int) -> bool:
        """Return whether a child's exit counts as a gateway's failure to start.

        It counts if the child is a gateway that exited before it began to accept clients. An exit
        by a SIGKILL that the supervisor did not send is not the gateway's fault, so it counts only
        if no gateway of this member has ever begun to accept clients.
        """
        accepted = {name: GatewayState(self._shm, name).accepted for name in self._children}
        if not child.spec.serves_clients or accepted[child.spec.name] == child.incarnation:
            return False
        sigkill = os.WIFSIGNALED(status) and os.WTERMSIG(status) == signal.SIGKILL
        return not sigkill or child.killed or not any(accepted.values())

    def _exit_record(
        self, child: Child, pid: int, decision: Restart | Escalate, now: float
    ) -> ExitRecord:
        return ExitRecord(
            spec=child.spec,
            incarnation=child.incarnation,
            pid=pid,
            reason=child.last_reason,
            restarts_used=_restarts_in_period(child.history, now),
            decision=decision,
            stuck_seconds=child.stuck_seconds,
            out_of_memory=child.was_out_of_memory,
        )

    def _report(self, ended: ExitRecord, shm: SharedTable) -> None:
        """Start writing a child's crash report in the background.

        If the child is restarted at once, call this after the restart, so that the report does not
        delay it.
        """
        report = self._crashes.report(ended, shm)
        self._events[-1] |= {"decision": describe_decision(ended.decision), "report": report}

    def _escalate(self, history: History, decision: Escalate, now: float, reason: str) -> None:
        """Log why the supervisor gives up on a child, and stop the member."""
        spec = history.spec
        why: dict[str, Any]
        is_final = decision.exit_code in {STORAGE_EXIT_CODE, *spec.final_exit_codes}
        if is_final:
            text, why = "actor failed with an unrecoverable error, stopping the member", {}
        elif spec.serves_clients:
            text = "actor cannot start, stopping the member"
            why = {"failed_starts": history.failed_starts}
        else:
            text = "actor ended too often, stopping the member"
            why = {
                "ends": len(history.ended),
                "in_seconds": round(now - history.ended[0], 3),
                "allowed": f"{spec.restarts} in {spec.period:g} s",
            }
        found = {"reason": reason, **why, "exit_code": decision.exit_code}
        self._sink.log("error", text, actor=spec.name, **found)
        self._record_event("escalated", spec.name, **found)
        self.exit_code = decision.exit_code
        how = reason if spec is ZYGOTE else self._children[spec.name].last_exit
        failed = "failed" if is_final else "kept failing"
        with suppress(OSError):  # the peers then see only that the member is gone
            notice = f"its {spec.name} {failed}: {how}"
            write_notice(self._environment.run_dir, self.exit_code, notice)
        self._begin_stop()

    # --- timers -----------------------------------------------------------------------------------

    def _tick(self, now: float) -> None:
        self._shm.set("root", Cell.LOOPS, self._shm.get("root", Cell.LOOPS) + 1)
        self._sink.flush()
        self._zygote_client.retry()
        # An exit is kept in `_early_exits` until the ChildForked with its pid arrives. If the
        # zygote owes no replies, none will arrive. None is still queued either, because the inbox
        # delivers a Tick only after all other messages.
        if not self._zygote_client.awaits_answers:
            self._early_exits.clear()  # these were adopted orphans, e.g. in a container
        if self._stopping_since is not None:
            self._stop_next()
            if self._awaits_operator:
                gateways = [one for one in self._children.values() if one.spec.serves_clients]
                self._keep_running(gateways, now)
            return
        if error := self._crashes.io_error:
            fields = {"error": str(error), "manual": DAMAGE_MANUAL}
            self._sink.log("error", "cannot go on with this data directory", **fields)
            self.exit_code = STORAGE_EXIT_CODE
            self._begin_stop()
            return
        self._init_daemon.poll()
        self._load_history.tick(now)
        self._vitals.tick(now)
        self._oom_kills.tick(now)
        self._keep_running(self._children.values(), now)

    def _keep_running(self, children: Iterable[Child], now: float) -> None:
        """Start the children that are due, and kill those that are stuck."""
        self._watchdog.begin_round(now)
        if self._environment.config.stuck_detection:
            self._check_zygote_progress(now)
        for child in children:
            if child.start_at is not None:
                if now >= child.start_at:
                    self._start(child)
                else:
                    self.actor_inbox.wake_at(child.start_at)
            elif child.dump is not None:
                self._kill_if_due(child, now)
            elif child.pid and self._environment.config.stuck_detection and not child.killed:
                self._check_progress(child, now)

    def _may_rest(self, now: float) -> bool:
        """Return whether the member runs so normally that a slower tick misses nothing."""
        return (
            self._stopping_since is None
            and self._vitals.is_calm(now)
            and self._load_history.is_settled
            and not self._watchdog.has_suspect
            and all(self._shm.get(name, Cell.STATE) == State.RUNNING for name in self._children)
        )

    def _check_zygote_progress(self, now: float) -> None:
        """Kill the zygote (the process that forks the actors) if a fork takes it too long.

        The pending start requests are then sent to the zygote that replaces it.
        """
        wait = self._zygote_wait
        if not (self._zygote_client.awaits_answers and self._zygote_client.pid):
            self._zygote_wait = None
        elif (
            wait is None or wait.pid != self._zygote_client.pid or self._watchdog.awake_since == now
        ):
            self._zygote_wait = RunnableClock(self._zygote_client.pid, now)
        elif wait.update(now) > self._environment.zygote_within:
            self._zygote_wait = None
            self._sink.log("error", "zygote is stuck, killing it", pid=self._zygote_client.pid)
            with suppress(ProcessLookupError):
                os.kill(self._zygote_client.pid, signal.SIGKILL)

    def _check_progress(self, child: Child, now: float) -> None:
        stuck = self._watchdog.check(child.spec, now)
        if stuck is not None:
            doing = MESSAGE_NAMES.get(stuck.tag, f"message {stuck.tag}") if stuck.tag else "nothing"
            found = {"doing": doing, "seconds": round(stuck.seconds, 3)}
            self._sink.log("error", "actor is stuck, killing it", actor=child.spec.name, **found)
            self._record_event("stuck", child.spec.name, incarnation=child.incarnation, **found)
            path = trace_path(self._environment.run_dir, child.spec.name, child.incarnation)
            child.dump = StackDump(path, child.pid, time.monotonic())
            child.stuck_seconds = stuck.seconds
            self.actor_inbox.wake_at(now + DUMP_SECONDS)

    def _kill_if_due(self, child: Child, now: float) -> None:
        assert child.dump is not None
        if child.dump.is_over(now):
            child.dump = None
            if child.pid:
                self._kill(child)
        else:
            self.actor_inbox.wake_at(now + DUMP_SECONDS / 4)

    # --- stopping ---------------------------------------------------------------------------------

    def _stop_requested(self, message: StopRequested) -> None:
        name = signal.Signals(message.number).name
        self.was_asked_to_stop = True
        if self._awaits_operator:
            self._awaits_operator, self._stopping_since, self._refusing = False, None, {}
        if self._stopping_since is not None:
            self._sink.log("warn", "received a second signal, stopping at once", signal=name)
            self._stopping_since = 0.0
            self._stop_next()
            return
        self._sink.log("info", "received signal; shutting down", signal=name)
        self.exit_code = self._environment.config.stopped_exit_code
        self._begin_stop()

    def _begin_stop(self) -> None:
        if self._stopping_since is None:
            self._stopping_since = self._last_stop_check = time.monotonic()
            self._init_daemon.stopping()
            self._refuse_clients()
            self._stop_next()

    def _find_deletion(self, exit_code: int, error: str) -> str:
        """Say which files are gone, if any. Their loss can make a child fail in any way."""
        if exit_code == DELETED_EXIT_CODE:
            return error.partition(": ")[2] or "a file was deleted while in use"
        was_used = "applier" in self._shm.names and ApplierState(self._shm).applied_index > 0
        return find_deletion(self._environment.data_dir / "member" / "db", was_used=was_used)

    def _await_operator(self, deletion: str) -> None:
        """Stop serving, but do not exit, which could destroy the last copy of the data."""
        self._held_database = hold_database(self._pids)
        self._awaits_operator, self._vitals.deletion = True, deletion
        text = "this member's data was deleted or replaced; refusing clients until a restart"
        # The data directory no longer leads troupectl to this member.
        rescue = f"troupectl snapshot rescue --run-dir {self._environment.run_dir} FILE"
        advice = f"to keep the data, first run `{rescue}`. See {DAMAGE_MANUAL}"
        self._sink.log("error", text, error=deletion, advice=advice)
        with suppress(OSError):
            write_notice(self._environment.run_dir, STORAGE_EXIT_CODE, deletion)
        for name in (child.spec.name for child in self._pids.values() if child.spec.serves_clients):
            control = ControlClient(self._environment.run_dir / f"{name}.ctl")
            self._refusing[name] = control
            control.tell("refuse")
        self._stopping_since = self._last_stop_check = time.monotonic()

    def _halt(self, finder: str) -> None:
        """Kill all children, because a graceful stop would go on serving and voting."""
        for child in self._pids.values():
            self._kill(child)
        self._is_halting, self.exit_code = True, STORAGE_EXIT_CODE
        self._sink.log("error", "actor found wrong data, stopping the member", actor=finder)
        if self._stopping_since is None:
            self._stopping_since = self._last_stop_check = time.monotonic()
            self._refuse_clients()

    def _finish_halt(self) -> None:
        """End the zygote too. This process may start again, and must then have no child left."""
        assert self._stopping_since is not None
        is_late = time.monotonic() - self._stopping_since > STOP_SECONDS_MAX
        if self._pids or (self._zygote_client.awaits_answers and not is_late):
            return
        for pid in self._zygote_client.pids:
            with suppress(ProcessLookupError, ChildProcessError):  # already reaped
                os.kill(pid, signal.SIGKILL)
                os.waitpid(pid, 0)
        self._finish()

    def _refuse_clients(self) -> None:
        """Stop listening for clients, so that new ones are refused instead of left waiting.

        The peer sockets stay open for two reasons. The raft node still has to transfer leadership,
        and libzmq aborts the process if one of its listening sockets fails.
        """
        self._stop_listening(*(self._listening.keys() - {"peer"}))

    def _stop_listening(self, *purposes: str) -> None:
        for purpose in purposes:
            for descriptor in self._listening.pop(purpose, ()):
                stop_listening(descriptor)

    def _stop_next(self) -> None:
        """Advance the shutdown: ask the next group of children to stop, and kill overdue ones.

        The gateways stop first, then the other actors, and the transport last. A follower's
        archiver outlasts the raft node, to which a stopping leader may still hand over.
        """
        assert self._stopping_since is not None
        if self._is_halting:
            self._finish_halt()
            return
        now = time.monotonic()
        running = [
            child
            for name, child in self._children.items()
            if child.pid and name not in self._refusing
        ]
        if not running:
            self._finish()
            return
        draining = [child for child in running if child.spec.drains_first]
        if any(self._is_answering(child) for child in draining):
            # Time spent answering clients does not count toward the shutdown deadline.
            self._stopping_since += now - self._last_stop_check
        if now - self._last_stop_check > STOP_PAUSE_SECONDS:
            for child in running:
                child.stopping = child.stopping and RunnableClock(child.pid, now)
        self._last_stop_check = now
        elapsed = now - self._stopping_since
        middle = [child for child in reversed(running) if not child.spec.stops_last]
        has_raft_node = any(child.spec.name == "raft-node" for child in middle)
        if has_raft_node and not RaftState(self._shm).is_leader:
            middle = [child for child in middle if child.spec.name != "archiver"]
        for child in draining or middle or running:
            allowed = child.spec.shutdown + (0 if child.spec.drains_first else 0.9)
            late = child.stopping is not None and elapsed > min(allowed, STOP_SECONDS)
            if elapsed > STOP_SECONDS_MAX or (late and self._grace_expired(child, now)):
                self._kill(child)
            elif child.control is None:
                self._ask_to_stop(child)
        self.actor_inbox.wake_at(now + 0.02)

    def _is_answering(self, child: Child) -> bool:
        until = GatewayState(self._shm, child.spec.name).answers_until
        return time.monotonic_ns() < until

    @staticmethod
    def _grace_expired(child: Child, now: float) -> bool:
        return child.stopping is None or child.stopping.update(now) > child.spec.shutdown

    def _ask_to_stop(self, child: Child) -> None:
        self._shm.set(child.spec.name, Cell.STATE, State.STOPPING)
        # Keep the client open, because closing its socket would discard the unsent command.
        child.control = ControlClient(self._environment.run_dir / f"{child.spec.name}.ctl")
        child.control.tell("stop")
        child.stopping = RunnableClock(child.pid, time.monotonic())

    def _kill(self, child: Child) -> None:
        child.killed = True
        with suppress(ProcessLookupError):  # already reaped; its ChildExited is in the inbox
            os.kill(child.pid, signal.SIGKILL)

    def _finish(self) -> None:
        self._stop_listening("peer")
        if self._awaits_operator:
            return
        self._shm.set("root", Cell.STATE, State.STOPPED)
        self._drain_log()
        self._crashes.settle()
        self._check_backup()
        self._sink.log("info", "stopped", exit_code=self.exit_code)
        self._sink.flush()
        self.actor_stopped.set()

    def _check_backup(self) -> None:
        """Turn a requested stop into a failure if it may have left changes out of the backup."""
        archiver = self._children.get("archiver")
        if archiver and ArchiverState(self._shm).may_lack_changes(RaftState(self._shm)):
            is_clean = self.exit_code == self._environment.config.stopped_exit_code
            if self.was_asked_to_stop and is_clean:
                self.exit_code = archiver.spec.exit_code
            if self.exit_code:  # a member that was removed leaves the rest to its cluster
                self._sink.log(
                    "error",
                    "stopping although the backup may lack the last changes; keep the data "
                    "directory until this member or another has archived them",
                )

    def _drain_log(self) -> None:
        os.set_blocking(self._environment.log_read_fd, False)
        while True:
            try:
                data = os.read(self._environment.log_read_fd, 1 << 18)
            except BlockingIOError:
                return
            if not data:
                return
            self._sink.feed(data)

    # --- introspection ----------------------------------------------------------------------------

    def _record_event(self, event: str, actor: str, **fields: Any) -> None:
        self._events.append({"ts": time.time(), "event": event, "actor": actor, **fields})

    def tree(self) -> dict[str, Any]:
        """Return each child's status and recent restarts, for `troupectl tree`.

        This runs on the thread that serves control commands, so it must not modify any state.
        """
        now = time.monotonic()
        return {
            "member": self._environment.member_name,
            "pid": os.getpid(),
            "zygote": {
                "pid": self._zygote_client.pid,
                "restarts": self._zygote_client.restarts,
                "used": _restarts_in_period(self._zygote_history, now),
                "allowed": ZYGOTE.restarts,
                "period": ZYGOTE.period,
                "last_exit": self._zygote_last_reason,
            },
            "children": [
                {
                    "name": child.spec.name,
                    "pid": child.pid,
                    "incarnation": child.incarnation,
                    "state": State(self._shm.get(child.spec.name, Cell.STATE)).name.lower(),
                    "restarts": self._shm.get(child.spec.name, Cell.RESTARTS),
                    "restart": child.spec.restart,
                    "used": _restarts_in_period(child.history, now),
                    "allowed": child.spec.restarts,
                    "unlimited": child.spec.serves_clients,
                    "next_backoff": round(next_backoff(child.history, now), 3),
                    "period": child.spec.period,
                    "last_exit": child.last_exit,
                    "reason": child.spec.reason,
                }
                for child in self._children.values()
            ],
        }

    def _pid_of(self, name: str) -> int:
        return self._zygote_client.pid if name == "zygote" else self._children[name].pid

    def stats(self) -> dict[str, Any]:
        """Return the supervisor's own statistics, for the `stats` control command.

        This runs on the thread that serves control commands, so it must not modify any state.
        """
        return {
            "pid": os.getpid(),
            "log_lines_dropped": self._sink.dropped,
            "zygote_restarts": self._zygote_client.restarts,
            "stopping": self._stopping_since is not None,
        }

    def _handle_failure(self, *failure: Any) -> None:
        self.failure = failure[1]
        super()._handle_failure(*failure)


def _restarts_in_period(history: History, now: float) -> int:
    return sum(1 for when in history.ended if now - when <= history.spec.period)


def _reason(status: int) -> str:
    """Describe how a process exited, given its waitpid status."""
    if os.WIFSIGNALED(status):
        number = os.WTERMSIG(status)
        known = number in signal.valid_signals() and number < signal.SIGRTMIN
        return f"killed by {signal.Signals(number).name if known else f'signal {number}'}"
    return f"exit code {os.WEXITSTATUS(status)}"
