"""The process that hashes passwords for a gateway: `python -m …password_hasher`.

A frame in is a length, a cost (0: compare), the length of a hash, that hash and the password; a
frame out is a length and a hash, or one byte that says whether they belong together. It ends when
nothing comes for a while, or its gateway has gone.
"""

from __future__ import annotations

import os
import select
import signal
import struct
import sys
from typing import Final

import bcrypt

FRAME: Final = struct.Struct(">I")
JOB: Final = struct.Struct(">BB")
IDLE_SECONDS: Final = 60.0
NICENESS: Final = 19


def worked(job: bytes) -> bytes:
    """Return what a job comes to."""
    cost, size = JOB.unpack_from(job)
    hashed, secret = job[JOB.size : JOB.size + size], job[JOB.size + size :]
    if cost:
        return bcrypt.hashpw(secret, bcrypt.gensalt(cost, b"2a"))
    try:
        return bytes((bcrypt.checkpw(secret, hashed),))
    except ValueError:  # a user without a password, or a hash of another kind
        return b"\0"


def main() -> None:
    """Work until nothing comes."""
    os.nice(NICENESS)
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)  # exit quietly if the gateway dies mid-job
    requests, answers = sys.stdin.buffer, sys.stdout.buffer
    while select.select([requests], [], [], IDLE_SECONDS)[0]:
        head = os.read(requests.fileno(), FRAME.size)
        if not head:
            return
        job = os.read(requests.fileno(), *FRAME.unpack(head))
        answer = worked(job)
        answers.write(FRAME.pack(len(answer)) + answer)
        answers.flush()


if __name__ == "__main__":
    main()
