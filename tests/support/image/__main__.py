"""`python -m tests.support.image COMMAND...` runs a command with the tests' Docker engine."""

import subprocess
import sys

from tests.support.image.engine import running_engine, why_no_engine

if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    if reason := why_no_engine():
        sys.exit(reason)
    with running_engine():
        sys.exit(subprocess.call(sys.argv[1:]))
