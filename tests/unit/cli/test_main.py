"""`trouped` and `troupectl` are isolated from the caller's Python environment."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from trouped.cli.main import main
from trouped.pytest_trouped.member import Member

BIN = Path(sys.executable).parent
PACKAGES = ("api", "storage", "control", "trouped", "msgpack", "zmq", "json", "argparse")
ENVIRONMENTS = (
    {"PYTHONPATH": "."},
    {"PYTHONHOME": "/nowhere"},
    {"__PYVENV_LAUNCHER__": "/nowhere"},
    {"PYTHONSTARTUP": "x", "PYTHONVERBOSE": "2", "PYTHONPROFILEIMPORTTIME": "1"},
    {"PYTHONPATH": "a\nexport PYTHONHOME=/nowhere\n*", "PYTHONHOME": "a b"},
    {"A": "a\nPYTHON a\nPYZMQ_ a\nSPT_* a", "PYZMQ_BACKEND": "nowhere"},
)
PACKAGE_VARIABLES = {
    "MSGPACK_PUREPYTHON": "1",
    "PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION": "cpp",
    "PYZMQ_BACKEND": "nowhere",
    "SPT_DEBUG": "1",
    "SSLKEYLOGFILE": "/nowhere/keys",
}


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A working directory with packages that would shadow our imports."""
    made = tmp_path_factory.mktemp("work")
    for name in PACKAGES:
        (made / name).mkdir()
        (made / name / "__init__.py").write_text("raise SystemExit('the wrong one')")
    return made


def output(program: str | Path, directory: Path, environ: dict[str, str]) -> str:
    """Return a program's exit code and its combined output for --help."""
    done = subprocess.run(
        [program, "--help"],
        cwd=directory,
        env={"PATH": os.environ["PATH"]} | environ,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    )
    return f"{done.returncode} {done.stdout}"


@pytest.mark.e2e
@pytest.mark.parametrize("program", ["trouped", "troupectl"])
def test_callers_variables_and_working_directory_have_no_effect(
    program: str, directory: Path
) -> None:
    baseline = output(BIN / program, Path("/"), {})

    assert baseline.startswith("0 ")
    assert program in baseline
    for environ in ENVIRONMENTS:
        assert output(BIN / program, directory, environ) == baseline, environ


@pytest.mark.e2e
def test_launchers_work_through_symlinks_and_under_any_name(directory: Path) -> None:
    (directory / "bin").mkdir()
    (directory / "bin" / "etcd").symlink_to(BIN / "trouped")
    (directory / "troupectl").symlink_to("ctl")
    (directory / "ctl").symlink_to(BIN / "troupectl")

    assert "--listen-client-urls" in output("bin/etcd", directory, {"PYTHONPATH": "."})
    assert "usage: troupectl" in output("./troupectl", directory, {"PYTHONPATH": "."})


@pytest.mark.long
@pytest.mark.e2e
def test_member_starts_and_restarts_actors_despite_shadowing_packages(directory: Path) -> None:
    environ = {"PYTHONPATH": ".", "PYTHONHOME": "/nowhere"} | PACKAGE_VARIABLES
    with Member(directory, environ=environ) as member:
        pids = member.pids()
        names = Path(f"/proc/{member.pid}/comm").read_text()
        passed = [Path(f"/proc/{pid}/environ").read_text() for pid in pids]
        variables = {name for text in passed for name in re.findall(r"PYTHON\w+", text)}

        assert "zygote" in member.actors()
        os.kill(member.actors()["zygote"], 9)
        os.kill(member.actors()["lessor"], 9)
        member.wait_ready()

        assert names == "trouped\n"
        assert variables == {"PYTHONSAFEPATH", "PYTHONNOUSERSITE"}
        assert not [name for name in PACKAGE_VARIABLES for text in passed if name in text]


@pytest.mark.e2e
@pytest.mark.parametrize(
    ("typo", "meant"),
    [
        ("dmeo", "demo"),
        ("grpc-prxy", "grpc-proxy"),
        ("gateway strat", "start"),
        ("doctor", "troupectl doctor"),
        ("help snapshot", "troupectl snapshot"),
        ("member list", "troupectl member"),
    ],
)
def test_trouped_suggests_the_nearest_command(typo: str, meant: str) -> None:
    command = [BIN / "trouped", *typo.split()]

    done = subprocess.run(command, capture_output=True, text=True, check=False)

    assert meant in done.stderr.partition("Did you mean")[2]


@pytest.mark.e2e
@pytest.mark.parametrize(
    ("line", "text"),
    [
        ("troupectl version", "troupectl version: "),
        ("trouped version", "etcd Version: "),
        ("trouped help", "--listen-client-urls"),
        ("trouped help demo", "usage: trouped demo"),
        ("trouped help gateway", "--listen-addr"),
    ],
)
def test_help_and_version_are_commands(line: str, text: str) -> None:
    program, *words = line.split()

    assert text in subprocess.check_output([BIN / program, *words], text=True)


def test_a_32_bit_python_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "argv", ["trouped-python", "trouped"])
    monkeypatch.setattr(sys, "maxsize", (1 << 31) - 1)

    with pytest.raises(SystemExit, match="needs a 64-bit Python"):
        main()


@pytest.mark.e2e
def test_flags_of_get_that_contradict_each_other_are_refused() -> None:
    flags = ["--keys-only", "--count-only", "--endpoints=127.0.0.1:1"]

    done = subprocess.run([BIN / "troupectl", "get", "a", *flags], capture_output=True, check=False)

    assert b"cannot be set at the same time" in done.stderr
