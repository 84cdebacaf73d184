"""Lets root use troupectl on another user's member, by becoming that user.

That user controls the member's directories: their files may be symlinks, and their contents name
sockets and further files. So troupectl switches to that user before it follows any of them. It then
opens nothing that the user could not open, and whatever it creates belongs to the user. The kernel
keeps the user from attaching to a process that has changed its user id. Only Python's own modules
are still read as root (root_imports.py).

Other users gain nothing here: a member's directories have mode 0700.
"""

from __future__ import annotations

import argparse
import os
import pwd
import stat
from pathlib import Path

from trouped.cli.arguments import run_directory
from trouped.transport.local.run_directory import POINTER, ROOT_FILE, RunDirectoryError


def enter_run_directory(arguments: argparse.Namespace) -> Path:
    """Return the selected member's run directory, and become its owner.

    Raises RunDirectoryError.
    """
    try:
        data_dir = arguments.data_dir or os.environ.get("ETCD_DATA_DIR")
        if data_dir and not (arguments.run_dir and Path(arguments.run_dir, ROOT_FILE).exists()):
            arguments.data_dir = become_data_owner(Path(data_dir))
        elif os.path.lexists(arguments.run_dir):
            arguments.run_dir = become_owner(Path(arguments.run_dir))
        return become_owner(run_directory(arguments))
    except OSError as error:
        hint = "run troupectl as the member's user, or as root"
        raise RunDirectoryError(f"cannot use {error.filename}: {error.strerror}; {hint}") from None


def become_data_owner(data_dir: Path) -> Path:
    """Become the user that last ran a member on a data directory; see `become_owner`."""
    member = data_dir / POINTER.parent
    # The pointer comes first because root can run a member on data that another user created.
    paths = (member,) if os.path.islink(member) else (data_dir / POINTER, member, data_dir)
    owned = next(filter(os.path.lexists, paths), None)
    return Path(os.path.abspath(data_dir)) if owned and _become(owned) else data_dir


def become_owner(directory: Path) -> Path:
    """If this process runs as root and another user owns the directory, become that user.

    Returns a path to the directory that still works if the working directory has become
    inaccessible. Raises RunDirectoryError.
    """
    return Path(os.path.abspath(directory)) if _become(directory) else directory


def _become(path: Path) -> bool:
    """Switch to the owner of a path, and return whether that was done.

    A symlink is followed only if root made it.
    """
    if os.geteuid() != 0:
        return False
    try:
        found = path.lstat()
        if found.st_uid == 0 and stat.S_ISLNK(found.st_mode):
            found = path.stat()
    except OSError as error:
        raise RunDirectoryError(f"cannot use {path}: {error.strerror}") from None
    if found.st_uid == 0:
        return False
    from trouped.cli.root_imports import RootImports

    importer = RootImports()
    group, groups = _groups(found.st_uid, found.st_gid)
    try:
        os.setgroups(groups)
        os.setgid(group)
        os.setresuid(found.st_uid, found.st_uid, 0)
    except OSError as error:
        raise RunDirectoryError(
            f"cannot switch to user {found.st_uid}, who owns {path}: {error.strerror}; "
            "run troupectl as that user"
        ) from None
    importer.install()
    return True


def _groups(user: int, group: int) -> tuple[int, list[int]]:
    """Return the primary and all groups of a user whose files belong to `group`."""
    try:
        entry = pwd.getpwuid(user)
    except KeyError:  # usual in containers
        return group, [group]
    groups = os.getgrouplist(entry.pw_name, entry.pw_gid)
    return (group if group in groups else entry.pw_gid), groups
