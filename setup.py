"""Makes an editable install put `src` on the import path. All other settings are in setup.cfg.

For mapped folders setuptools would install an import hook, which loses against any other folder
named `trouped` on the path, such as the bytecode that pytest leaves behind of an earlier install.
A checkout without links has no alternative to that hook.
"""

import sys
from pathlib import Path

from setuptools import setup

if "editable_wheel" in sys.argv and Path("src/trouped/actors").is_dir():
    setup(package_dir={"": "src"})
else:
    setup()
