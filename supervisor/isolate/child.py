"""The entry point of an isolated actor's process. It imports only what the actor needs.

The only command-line argument is a JSON object that says which actor to run and with which
settings. It has the format of the start requests that the supervisor sends to the zygote.
"""

from __future__ import annotations

import json
import sys

from trouped.supervisor.spawn.child import run_child

if __name__ == "__main__":
    run_child(json.loads(sys.argv[1]))
