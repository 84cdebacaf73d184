"""The console command `trouped-python`: what `bin/trouped` and `bin/troupectl` start.

Those have cleared the environment of what would configure this interpreter; pip made this command,
and so it is started by the interpreter that trouped is installed for.
"""

from __future__ import annotations

import os
import sys
from contextlib import suppress

from trouped.supervisor.spawn import quick_imports

USAGE = """\
Usage: trouped-python trouped|troupectl [arguments]

Use trouped and troupectl: they start this with nothing of your own Python in it.
"""


def main() -> None:
    """Run the program that is named first."""
    if len(sys.argv) < 2 or sys.argv[1].startswith("-"):
        sys.exit(print(USAGE, end=""))
    del sys.argv[0]
    quick_imports.begin()
    if os.path.basename(sys.argv[0]) == "troupectl":
        from trouped.cli.troupectl import main as program
    else:  # under whatever name it is linked
        from trouped.cli.server import main as program
    with suppress(OSError), open("/proc/self/comm", "w") as name:  # what pidof and killall look for
        name.write(os.path.basename(sys.argv[0]))
    program()
