"""`troupectl backup` on an archive with a plain chain, and chains for an old and a new key."""

import json
import os
import subprocess
import tracemalloc
from base64 import b64encode
from pathlib import Path
from textwrap import wrap
from typing import NamedTuple

import pytest

from tests.support.backup.key_pairs import Keys, key_pair
from trouped.cli.troupectl import run
from trouped.pytest_trouped.member import trouped_binary
from trouped.storage.archive.catalog import list_chains
from trouped.storage.archive.encryption import encrypt
from trouped.storage.archive.snapshots import list_snapshots
from trouped.storage.archive.timeline import format_time

pytestmark = pytest.mark.thorough


class Rotation(NamedTuple):
    old: Keys
    new: Keys
    both: str


@pytest.fixture
def keys(source, tmp_path):
    """Archives the revisions 2 to 7: two in plain form, and two for each key."""
    old, new = key_pair(tmp_path / "old"), key_pair(tmp_path / "new")
    for name, recipients in ((b"plain", ()), (b"old", old.recipients), (b"new", new.recipients)):
        source.recipients = recipients
        source.open_session()
        source.put(b"k", b"before " + name)
        source.snapshot(source.archive().head)
        source.put(b"k", name)
        source.archive()
    (tmp_path / "both").write_text(f"# rotated\n{old.file.read_text()}\n{new.file.read_text()}")
    return Rotation(old, new, f"--identity={tmp_path}/both")


@pytest.fixture
def backup(keys, tmp_path, capfd):
    def command(name, *flags):
        code = run(["backup", name, f"{tmp_path}/archive", *map(str, flags)])
        output, errors = capfd.readouterr()
        assert "AGE-SECRET-KEY-1" not in output + errors
        return code, output, errors

    return command


def flip(path, offset):
    data = bytearray(path.read_bytes())
    data[offset] = ord("A") if data[offset] != ord("A") else ord("B")
    path.write_bytes(data)


def test_list_names_the_keys_of_each_chain(backup, keys):
    (old,), (new,) = keys.old.recipients, keys.new.recipients
    notes = [line for line in backup("list")[1].splitlines() if line.startswith(" ")]
    assert notes == ["  not encrypted", f"  encrypted for {old}", f"  encrypted for {new}"]
    chains = json.loads(backup("list", "-w", "json")[1])
    found = [(chain["encrypted"], chain["recipients"]) for chain in chains]
    assert found == [(False, []), (True, [old]), (True, [new])]


@pytest.mark.parametrize(("revision", "value"), [(3, "plain"), (5, "old"), (7, "new")])
def test_file_with_both_keys_reads_every_chain(backup, keys, revision, value):
    code, output, errors = backup("export", keys.both, f"--to-revision={revision}")
    assert (code, output) == (0, f"k\n{value}\n")
    assert ("is not encrypted" in errors) == (value == "plain")


def test_restore_to_a_time_needs_the_key_of_that_time(backup, keys, bucket):
    time = f"--to-time={format_time(list_chains(bucket)[1].end[1])}"
    assert backup("export", time, *keys.old.reader_flags)[:2] == (0, "k\nold\n")
    assert backup("export", time, *keys.new.reader_flags)[:2] == (1, "")


@pytest.mark.e2e
def test_armored_file_is_read_with_a_key_from_standard_input(backup, keys, tmp_path):
    path = tmp_path / "backup.db"
    assert backup("restore", keys.both, f"--output={path}")[0] == 0
    text = b64encode(encrypt(path.read_bytes(), keys.new.recipients)).decode()
    lines = [
        "-----BEGIN AGE ENCRYPTED FILE-----",
        *wrap(text, 64),
        "-----END AGE ENCRYPTED FILE-----",
    ]
    path.write_text("\n".join(lines) + "\n")

    command = [Path(trouped_binary()).with_name("troupectl"), "snapshot", "status", path]
    output = subprocess.check_output(
        [*command, "--identity", "-"], input=keys.new.file.read_bytes()
    )

    assert output.split(b", ")[1] == b"7"


def test_verify_finds_a_damaged_segment_between_two_chains(backup, keys, source, tmp_path):
    source.recipients = keys.old.recipients
    source.archive()
    source.put()
    damaged = tmp_path / f"archive/segments/{source.archive().head.sequence:012}"
    source.put()
    source.snapshot(source.archive().head)
    flip(damaged, -40)
    code, output, _ = backup("verify")
    assert (code, damaged.name in output) == (1, True)


def test_plain_chain_needs_no_key(backup):
    assert backup("export", "--to-revision=3")[:2] == (0, "k\nplain\n")


@pytest.mark.parametrize("has_identity", [False, True])
@pytest.mark.parametrize(
    "command", ["export", "restore --output={}/a", "restore --data-dir={}/a/b"]
)
def test_wrong_identity_leaves_nothing_and_uses_no_older_chain(
    backup, keys, tmp_path, command, has_identity
):
    before = set(tmp_path.iterdir())
    flags = keys.old.reader_flags * has_identity
    code, output, errors = backup(*command.format(tmp_path).split(), *flags)
    assert (code, output, set(tmp_path.iterdir())) == (1, "", before)
    assert f"needs the private key of {keys.new.recipients[0]} " in errors
    assert "restorable" not in errors


def test_wrong_identity_is_not_damage_if_no_segment_names_the_keys(backup, keys, bucket, tmp_path):
    chain = list_chains(bucket)[-1]
    for sequence in range(chain.number, chain.last_sequence + 1):
        (tmp_path / f"archive/segments/{sequence:012}").write_bytes(b"damaged")
    assert "encrypted for keys that no intact segment names" in backup("list")[1]
    code, output, errors = backup("export", *keys.old.reader_flags)
    assert (code, output) == (1, "")
    assert errors.splitlines()[-1].endswith(f"--identity ({keys.old.recipients[0]})")


def test_altered_age_header_is_damage(backup, keys, source, tmp_path):
    flip(tmp_path / "archive" / source.snapshot().name, 50)
    code, output, errors = backup("export", keys.both)
    assert (code, output, "truncated or altered" in errors) == (0, "k\nnew\n", True)
    assert backup("verify", keys.both)[0] == 1


def test_verify_says_which_chains_it_has_not_replayed(backup, keys):
    def verify(*flags):
        code, output, _ = backup("verify", *flags)
        return code, output.count(": OK\n"), output.count(": checksums OK\n  not replayed: ")

    assert verify() == (0, 1, 2)
    assert verify(*keys.new.reader_flags) == (3, 2, 1)
    assert verify(keys.both) == (0, 3, 0)


@pytest.mark.parametrize("has_identity", [False, True])
@pytest.mark.parametrize("pattern", ["snapshots/*.age", "snapshots/*.sha256", "segments/*"])
def test_verify_finds_an_altered_object(backup, keys, tmp_path, pattern, has_identity):
    path = max((tmp_path / "archive").glob(pattern))
    flip(path, -40)
    code, output, _ = backup("verify", *[keys.both] * has_identity)
    assert (code, output.count(": DAMAGED")) == (1, 1)
    assert path.name.removesuffix(".sha256") in output


def test_verify_without_a_key_finds_a_segment_missing_between_snapshots(backup, source, tmp_path):
    missing = tmp_path / f"archive/segments/{source.writer().head.sequence:012}"
    source.put()
    source.snapshot(source.archive().head)
    missing.unlink()
    code, output, _ = backup("verify")
    assert (code, missing.name in output) == (1, True)


@pytest.mark.parametrize("command", ["verify", "export", "restore --data-dir={}/a"])
def test_bad_identity_is_refused_without_being_shown(backup, keys, tmp_path, command):
    for value in ("", tmp_path / "absent", keys.new.file.read_text().strip()):
        code, output, errors = backup(*command.format(tmp_path).split(), f"--identity={value}")
        assert (code, output, errors.startswith("Error: --identity")) == (1, "", True)
    assert not (tmp_path / "a").exists()


@pytest.mark.thorough
@pytest.mark.parametrize("has_identity", [False, True])
def test_snapshot_is_not_held_in_memory(backup, keys, source, bucket, has_identity):
    for number in range(800):
        source.put(b"%d" % number, os.urandom(100_000))
    source.snapshot(source.archive().head)
    bucket.delete([snapshot.name for snapshot in list_snapshots(bucket)[:-1]])
    tracemalloc.start()
    try:
        assert backup("verify", *[keys.both] * has_identity)[0] == 0
        assert tracemalloc.get_traced_memory()[1] < 40_000_000
    finally:
        tracemalloc.stop()
