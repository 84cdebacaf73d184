"""The entry point of an isolated actor's process. It imports only what the actor needs.

Its one argument is a JSON start request, in the format that the zygote receives.
"""

from __future__ import annotations

import json
import sys

from trouped.supervisor.spawn.child import run_child

if __name__ == "__main__":
    run_child(json.loads(sys.argv[1]))
