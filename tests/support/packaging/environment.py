"""A throw-away environment that has what trouped needs, but not trouped."""

from __future__ import annotations

import os
import subprocess
import sys
import sysconfig
import venv
from pathlib import Path

ROOT = Path(__file__).parents[3]
TIMEOUT_SECONDS = 300
NO_PART = (".*", "__pycache__", "*.egg-info", "build", "dist")


def environ() -> dict[str, str]:
    """The environment without anything that is about this process's Python."""
    return {k: v for k, v in os.environ.items() if not k.startswith(("PYTEST", "PYTHON"))}


def run(folder: Path, *command: str | Path) -> str:
    """Run a command in a folder; return what it printed."""
    ended = subprocess.run(
        [str(word) for word in command],
        cwd=folder,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=TIMEOUT_SECONDS,
        check=False,
        env=environ(),
    )
    assert ended.returncode == 0, ended.stdout
    return ended.stdout


class Environment:
    """A virtual environment. The packages of this process's are seen through a path file.

    What is installed here comes first; an editable trouped there is no package, so it isn't seen.
    """

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        venv.create(folder, with_pip=False)
        here = sysconfig.get_path("purelib", vars={"base": str(folder), "platbase": str(folder)})
        others = [path for path in sys.path if path.endswith("site-packages")]
        Path(here, "zz_needed.pth").write_text("\n".join(others))

    def bin(self, name: str) -> Path:
        """A program of the environment."""
        return self.folder / "bin" / name

    def install(self, *what: str | Path, needs: bool = False) -> None:
        """Install with pip; without `needs` nothing that it depends on."""
        options = ["-q", "--disable-pip-version-check", *([] if needs else ["--no-deps"])]
        pip = (sys.executable, "-m", "pip", f"--python={self.bin('python')}", "install")
        run(self.folder, *pip, *options, "--force-reinstall", *what)
