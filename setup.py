"""Finds the packages. All other settings are in setup.cfg.

Five packages are folders at the top of the repository. `src/trouped` has links to them, for mypy,
import-linter and editable installs. No build depends on the links, because zip archives and some
clones have plain files in their place.
"""

import sys
from pathlib import Path

from setuptools import find_packages, setup

TOP_LEVEL = ("actors", "docs", "storage", "supervisor", "transport")

packages = set(find_packages("src"))
for folder in TOP_LEVEL:
    packages |= {f"trouped.{name}" for name in find_packages(include=[folder, f"{folder}.*"])}

package_dir = {"": "src"}
# For mapped folders, an editable install needs an import hook. That loses against any other folder
# named `trouped` on the path, so it is used only if the links are missing.
if "editable_wheel" not in sys.argv or not Path("src/trouped/actors").is_dir():
    package_dir |= {f"trouped.{folder}": folder for folder in TOP_LEVEL}

setup(packages=sorted(packages), package_dir=package_dir)
