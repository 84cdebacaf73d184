"""Chooses the implementation of file operations: real, recording or fault-injecting.

A member normally uses the operating system directly. Tests select another implementation through
the environment: TROUPED_RECORD_IO names the directory for the journal of recording.py, and
TROUPED_FAULT_IO names the control file of faults.py. Those two modules are imported only when they
are selected, which keeps them out of a normal start.
"""

from __future__ import annotations

import os
from pathlib import Path

from trouped.storage.fs.checksum_vfs import base_vfs
from trouped.storage.fs.files import ACTOR_VARIABLE, FAULT_VARIABLE, RECORD_VARIABLE, Files, OsFiles


def default_files() -> Files:
    """Return the `Files` implementation that this process should use."""
    if directory := os.environ.get(RECORD_VARIABLE):
        from trouped.storage.fs.recording import RecordingFiles, open_journal

        return RecordingFiles(open_journal(Path(directory)))
    if control := os.environ.get(FAULT_VARIABLE):
        from trouped.storage.fs.faults import FaultyFiles

        return FaultyFiles(Path(control))
    return OsFiles()


def default_vfs(*, writable: bool = True) -> str:
    """Return the name of the SQLite VFS that this process should use."""
    if directory := os.environ.get(RECORD_VARIABLE):
        from trouped.storage.fs.recording import process_vfs

        return process_vfs(directory, os.getpid())
    if writable and (control := os.environ.get(FAULT_VARIABLE)):
        from trouped.storage.fs.faults import faulty_vfs

        return faulty_vfs(Path(control), os.environ.get(ACTOR_VARIABLE, ""))
    return base_vfs()
