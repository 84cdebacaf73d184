"""troupectl reads command lines and variables by etcdctl's rules."""

from __future__ import annotations

import pytest

from trouped.cli.etcdctl.command_line import parse
from trouped.cli.etcdctl.config import client_config, parse_endpoint
from trouped.cli.etcdctl.errors import CommandError
from trouped.cli.etcdctl.global_flags import GLOBAL_FLAGS
from trouped.cli.etcdctl.key_commands import run
from trouped.cli.etcdctl.keys import GET
from trouped.cli.pflag import OptionError
from trouped.cli.tools.dispatch import BOOLEAN_FLAGS, KEY_COMMANDS, other_program
from trouped.cli.tools.snapshot import run as run_snapshot


@pytest.mark.parametrize(
    ("line", "module", "rest"),
    [
        ("get a", "etcdctl", "get a"),
        ("--hex -w json --user watch get a", "etcdctl", "--hex -w json --user watch get a"),
        (
            "--endpoints=x -wjson snapshot status f",
            "snapshot",
            "--endpoints=x -wjson status f",
        ),
        ("--timeout 1s defrag", "defrag", "--timeout 1s"),
    ],
)
def test_flags_may_precede_the_command(line: str, module: str, rest: str) -> None:
    assert other_program(line.split()) == (module, rest.split())


@pytest.mark.parametrize("line", ["", "--version", "tree --data-dir get", "--user put"])
def test_other_lines_stay_with_troupectl(line: str) -> None:
    assert other_program(line.split()) is None


def test_the_dispatcher_knows_every_boolean_flag() -> None:
    assert set(BOOLEAN_FLAGS) == {f"--{flag.name}" for flag in GLOBAL_FLAGS if flag.kind == "bool"}


def test_a_flag_wins_over_its_variable() -> None:
    environ = {"ETCDCTL_ENDPOINTS": "a:1,b:2", "ETCDCTL_USER": "x", "ETCDCTL_PREFIX": "true"}

    config = client_config(arguments := parse(GET, ["k", "--user", "root:a:b"], environ))

    assert [endpoint.authority for endpoint in config.endpoints] == ["a:1", "b:2"]
    assert (config.user, config.password) == ("root", "a:b")
    assert not arguments.flags["prefix"]  # only global flags have variables


def test_a_bad_variable_is_named() -> None:
    with pytest.raises(OptionError, match='invalid value "3" for ETCDCTL_DIAL_TIMEOUT: time: '):
        parse(GET, ["k"], {"ETCDCTL_DIAL_TIMEOUT": "3"})


@pytest.mark.parametrize(
    ("text", "prefers_tls", "expected"),
    [
        ("host", False, ("host", 2379, False)),
        ("host:1", True, ("host", 1, True)),
        ("http://host:1", True, ("host", 1, False)),
        ("https://[::1]:1", False, ("::1", 1, True)),
        ("unix://name:0", False, ("name:0", None, False)),
        ("unixs:///run/name", False, ("/run/name", None, True)),
    ],
)
def test_endpoints(text: str, prefers_tls: bool, expected: tuple[object, ...]) -> None:
    endpoint = parse_endpoint(text, prefers_tls=prefers_tls)

    assert (endpoint.host, endpoint.port, endpoint.is_secure) == expected


@pytest.mark.parametrize("text", ["", "host:port", "host:99999", "ftp://host", "[::1", "a..b:1"])
def test_bad_endpoints_are_refused(text: str) -> None:
    with pytest.raises(CommandError, match="invalid endpoint"):
        parse_endpoint(text, prefers_tls=False)


def test_every_command_has_help_that_fits_a_terminal(capsys: pytest.CaptureFixture[str]) -> None:
    for name in KEY_COMMANDS:
        assert run([name, "--help"]) == 0
    for name in ("-h", "save", "restore", "status", "hashkv", "version"):
        assert run_snapshot([name, "-h"]) == 0

    lines = capsys.readouterr().out.splitlines()

    assert sum(line.startswith("usage: troupectl") for line in lines) == 10
    assert max(map(len, lines)) <= 80
