"""Runs a real etcd on the same settings, and compares values, error texts and exit codes."""

import json
import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.support.supervisor.config_settings_as_etcd import cases
from trouped.supervisor.config.errors import ConfigError
from trouped.supervisor.config.load import parse
from trouped.supervisor.config.validation import check_bootstrap
from trouped.supervisor.startup.member import summary

ETCD = os.environ.get("ETCD_3_7") or shutil.which("etcd")
TLS_PORT_0 = "TLS for 127.0.0.1:0"
LISTEN = [
    "--listen-client-urls=http://127.0.0.1:0",
    "--advertise-client-urls=http://127.0.0.1:0",
    "--listen-peer-urls=http://127.0.0.1:0",
]
CASES: list[tuple[list[str], dict[str, str]]] = [
    (["-x"], {}),
    (["---x"], {}),
    (["-=x"], {}),
    (["--pre-vote=maybe"], {}),
    (["--pre-vote=tRUE"], {}),
    (["--election-timeout=5x"], {}),
    (["--election-timeout=-5"], {}),
    (["--election-timeout=0x_z"], {}),
    (["--election-timeout=99999999999999999999"], {}),
    (["--election-timeout=0b11"], {}),
    (["--grpc-keepalive-timeout=5"], {}),
    (["--grpc-keepalive-timeout=1d"], {}),
    (["--quota-backend-bytes=1_000x"], {}),
    (["--listen-peer-urls=foo"], {}),
    (["--listen-peer-urls=foo:1"], {}),
    (["--listen-peer-urls=127.0.0.1:1"], {}),
    (["--listen-peer-urls=:1"], {}),
    (["--listen-peer-urls=http://127.0.0.1"], {}),
    (["--listen-peer-urls=http://127.0.0.1:1/x"], {}),
    (["--listen-peer-urls=http://127.0.0.1:x"], {}),
    (["--listen-peer-urls=http://a:1"], {}),
    (["--listen-peer-urls=http://:1"], {}),
    (["--listen-client-urls=http://127.0.0.1:1"], {}),
    (["--initial-advertise-peer-urls=http://:1"], {}),
    (["--cors=a"], {}),
    (["--initial-cluster-state=foo"], {}),
    (["--logger=foo"], {}),
    (["--logger=capnslog"], {}),
    (["--log-outputs=default,stderr"], {}),
    (["--auto-compaction-mode=x"], {}),
    (["--heartbeat-interval=0"], {}),
    (["--election-timeout=60000"], {}),
    (["--cipher-suites=foo", *LISTEN], {}),
    (["--auto-compaction-retention=5x", *LISTEN], {}),
    (["--initial-cluster=a", *LISTEN], {}),
    ([*LISTEN, "--listen-peer-urls=https://127.0.0.1:0"], {}),
    ([*LISTEN, "--listen-client-urls=https://127.0.0.1:0"], {}),
    (["--name=x"], {"ETCD_NAME": "y"}),
    ([], {"ETCD_ELECTION_TIMEOUT": "foo"}),
    ([], {"ETCD_LISTEN_PEER_URLS": "foo"}),
]


def ask_etcd(
    argv: list[str], environ: dict[str, str], folder: Path, *, data_dir: bool = True
) -> tuple[int, str]:
    """Return etcd's exit code and error: the last one it logged, or else its first line."""
    assert ETCD is not None
    command = [ETCD, *([f"--data-dir={folder / 'd'}"] if data_dir else []), *argv]
    done = subprocess.run(
        command, env=environ, capture_output=True, timeout=20, check=False, text=True, cwd=folder
    )
    lines = done.stderr.splitlines()
    if done.returncode == 2:
        return 2, lines[0]
    logged = [json.loads(line) for line in lines if line.startswith("{")]
    found = [
        entry.get("error") or entry["environment-variable"]
        for entry in logged
        if "error" in entry or entry["level"] == "fatal"
    ]
    return done.returncode, found[-1] if found else lines[-1]


def ask_us(argv: list[str], environ: dict[str, str], folder: Path) -> tuple[int, str]:
    with pytest.raises(ConfigError) as caught:
        check_bootstrap(parse([f"--data-dir={folder / 'd'}", *argv], environ))
    fields = caught.value.fields
    shown = fields.get("environment-variable") or str(caught.value).partition("\n")[0]
    return caught.value.exit_code, str(shown)


@pytest.mark.e2e
@pytest.mark.slow
@pytest.mark.skipif(ETCD is None, reason="etcd is not installed")
@pytest.mark.parametrize(("argv", "environ"), CASES, ids=lambda value: " ".join(value) or "-")
def test_etcd_reports_the_same_error(
    argv: list[str], environ: dict[str, str], tmp_path: Path
) -> None:
    theirs = ask_etcd(argv, environ, tmp_path)

    code, text = ask_us(argv, environ, tmp_path)

    # etcd names the port it got where we name port 0
    assert (code, text) == (theirs[0], re.sub(r"TLS for 127\.0\.0\.1:\d+", TLS_PORT_0, theirs[1]))


def is_of_our_version() -> bool:
    """Return whether ETCD is the version whose responses were recorded."""
    if ETCD is None:
        return False
    done = subprocess.run([ETCD, "--version"], capture_output=True, text=True, check=False)
    return done.stdout.startswith("etcd Version: 3.7.")


@pytest.mark.e2e
@pytest.mark.slow
@pytest.mark.parametrize("name", ["files.jsonl", "command-lines.jsonl"])
def test_recorded_errors_match_etcd(name: str, tmp_path: Path) -> None:
    if not is_of_our_version():
        pytest.skip("needs etcd 3.7 in ETCD_3_7")
    file = tmp_path / "etcd.conf.yml"
    wrong = []

    for case in cases(name):
        if "error" not in case:
            continue  # it would start
        if "file" in case:
            file.write_bytes(case["file"].encode(case.get("encoding", "utf-8")))
        argv = case.get("argv", [f"--config-file={file}"])
        found = ask_etcd(argv, case.get("environ", {}), tmp_path, data_dir=False)
        if found != (case["exit"], case["error"]):
            wrong.append((case, found))

    assert wrong == []


ODD = """
NAME: 10:20
data-dir: {folder}
listen-peer-urls: " http://127.0.0.1:0 "
initial-advertise-peer-urls: http://127.0.0.1:1
listen-client-urls: http://127.0.0.1:0
advertise-client-urls: http://127.0.0.1:2,http://127.0.0.1:1
election-timeout: 2e3
heartbeat-interval: 0x64
snapshot-count: 0o17
quota-backend-bytes: 8e9
pre-vote: Off
initial-cluster-token: 2024-01-01
auto-compaction-retention: 1h30m
corrupt-check-time: 60_000_000_000
host-whitelist: b,a
"""


@pytest.mark.e2e
@pytest.mark.slow
def test_a_file_with_odd_spellings_means_the_same_to_etcd(tmp_path: Path) -> None:
    if not is_of_our_version():
        pytest.skip("needs etcd 3.7 in ETCD_3_7")
    file = tmp_path / "etcd.conf.yml"
    file.write_text(ODD.format(folder=tmp_path / "d"))
    command = [str(ETCD), f"--config-file={file}"]

    with subprocess.Popen(command, stderr=subprocess.PIPE, env={}, text=True) as process:
        assert process.stderr is not None
        lines = (json.loads(line) for line in process.stderr)
        theirs = next((line for line in lines if line["msg"] == "starting an etcd server"), {})
        process.kill()

    ours = summary(parse(command[1:], {}), initialized=False)
    # etcd logs the bound ports and a parsed duration, where trouped logs the flag's text.
    logged_differently = {"listen-peer-urls", "listen-client-urls", "auto-compaction-retention"}
    logged_differently |= {"cors", "initial-cluster-token"}  # closed by default; hidden
    logged_differently.add("etcd-version")  # any patch release will do
    both = ours.keys() & theirs.keys() - logged_differently
    assert theirs["name"] == "10:20"
    assert {key: ours[key] for key in both} == {key: theirs[key] for key in both}
