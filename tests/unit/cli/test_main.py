"""`trouped` and `troupectl` know nothing of their caller's Python."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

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
OF_PACKAGES = {
    "MSGPACK_PUREPYTHON": "1",
    "PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION": "cpp",
    "PYZMQ_BACKEND": "nowhere",
    "SPT_DEBUG": "1",
    "SSLKEYLOGFILE": "/nowhere/keys",
}


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A working directory full of packages with the names of what we import."""
    made = tmp_path_factory.mktemp("work")
    for name in PACKAGES:
        (made / name).mkdir()
        (made / name / "__init__.py").write_text("raise SystemExit('the wrong one')")
    return made


def output(program: str | Path, folder: Path, environ: dict[str, str]) -> str:
    """Return what a program prints, wherever it prints that."""
    done = subprocess.run(
        [program, "--help"],
        cwd=folder,
        env={"PATH": os.environ["PATH"]} | environ,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    )
    return f"{done.returncode} {done.stdout}"


@pytest.mark.e2e
@pytest.mark.parametrize("program", ["trouped", "troupectl"])
def test_no_variable_and_no_folder_of_the_callers_reaches_them(program: str, folder: Path) -> None:
    said = output(BIN / program, Path("/"), {})

    assert said.startswith("0 ")
    assert program in said
    for environ in ENVIRONMENTS:
        assert output(BIN / program, folder, environ) == said, environ


@pytest.mark.e2e
def test_they_find_their_interpreter_through_links_and_under_any_name(folder: Path) -> None:
    (folder / "bin").mkdir()
    (folder / "bin" / "etcd").symlink_to(BIN / "trouped")
    (folder / "troupectl").symlink_to("ctl")
    (folder / "ctl").symlink_to(BIN / "troupectl")

    assert "--listen-client-urls" in output("bin/etcd", folder, {"PYTHONPATH": "."})
    assert "usage: troupectl" in output("./troupectl", folder, {"PYTHONPATH": "."})


@pytest.mark.long
@pytest.mark.e2e
def test_a_member_starts_and_restarts_actors_in_such_a_folder(folder: Path) -> None:
    environ = {"PYTHONPATH": ".", "PYTHONHOME": "/nowhere"} | OF_PACKAGES
    with Member(folder, environ=environ) as member:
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
        assert not [name for name in OF_PACKAGES for text in passed if name in text]
