"""Decides where all programs in trouped's image work, and their default data directory.

Users of etcd's image mount their volume at its working directory, and users of older ones or of
Bitnami's at the data directory. Run as a module, this prints the working directory for the image's
shell scripts.
"""

import os
from pathlib import Path
from typing import Final

from trouped.base.image import AS_ETCD, IN_CONTAINER
from trouped.base.start_error import StartError
from trouped.storage.fs.presence import matching, path_exists
from trouped.supervisor.volumes import mount_of, volatility

WORKDIR: Final = Path("/var/lib/trouped")
ETCD_WORKDIR: Final = Path("/var/lib/etcd")
BITNAMI_DATA_DIR: Final = Path("/bitnami/etcd/data")
OLD_ETCD_WORKDIR: Final = Path("/")
"""The working directory of etcd's older images."""


def enter_working_directory() -> None:
    """Leave the image's WORKDIR for a volume at etcd's, unless WORKDIR holds a member's data."""
    has_volume = is_in(WORKDIR) and is_on_volume(ETCD_WORKDIR) and os.access(ETCD_WORKDIR, os.X_OK)
    names = (name for _, _, files in WORKDIR.walk(on_error=_skip_if_denied) for name in files)
    if has_volume and not any(name.endswith(".wal") for name in names):
        os.chdir(ETCD_WORKDIR)


def _skip_if_denied(error: OSError) -> None:
    if not isinstance(error, PermissionError):  # as for a volume's lost+found
        raise error


def default_data_dir(name: str) -> str:
    """Return the data directory of a member or a restore that has no --data-dir."""
    own = f"{name}.etcd"
    if not os.environ.get(IN_CONTAINER) or may_have_data(Path(own)):
        return own
    mounted = [place for place in other_data_dirs(name) if is_on_volume(place)]
    for_new_data = own if is_on_volume(ETCD_WORKDIR) or not mounted else mounted[0]
    return str(next(filter(may_have_data, mounted), for_new_data))


def other_data_dirs(name: str) -> list[Path]:
    """Return the default data directories of Bitnami's image and of etcd's older ones."""
    return [BITNAMI_DATA_DIR, OLD_ETCD_WORKDIR / f"{name}.etcd", OLD_ETCD_WORKDIR / "default.etcd"]


def refuse_unused_volume(data_dir: Path) -> None:
    """Raise StartError if a relative path would lose the data, but named a volume in old images."""
    place = (OLD_ETCD_WORKDIR / data_dir).resolve()
    is_unused = place != OLD_ETCD_WORKDIR and not data_dir.resolve().is_relative_to(place)
    if is_unused and mount_of(place).point == place and (why := volatility(str(data_dir))):
        advice = f"set --data-dir={place}"
        if has_data(data_dir):
            advice = f"copy the contents of {data_dir.absolute()} to that volume, and {advice}"
        raise StartError(f"a volume is mounted at {place}, but {why}", advice=advice)


def may_have_data(directory: Path) -> bool:
    """Like `has_data`, but True for a directory that cannot be read."""
    try:
        return has_data(directory)
    except OSError:  # the member reports it, with a remedy, when it opens the directory
        return True


def is_in(directory: Path) -> bool:
    """Return whether this is the working directory."""
    return Path("/proc/self/cwd").resolve() == directory


def is_on_volume(path: Path) -> bool:
    """Return whether a path, which need not exist, is outside the container's own file system."""
    return mount_of(path).point != Path("/")


def has_data(directory: Path) -> bool:
    """Return whether a data directory has a database, or a --wal-dir a Raft log.

    Raises PermissionError if this user may not look.
    """
    return path_exists(directory / "member" / "db") or any(matching(directory, "*.wal"))


def root_image_advice() -> str:
    """Return a last clause for the advice about a denied access, or "" if root is no option."""
    is_unprivileged = os.environ.get(IN_CONTAINER) and os.geteuid() != 0
    return f"; or use {AS_ETCD}, which runs as root like etcd's" if is_unprivileged else ""


if __name__ == "__main__":
    enter_working_directory()
    print(Path.cwd())  # noqa: T201
