"""`troupectl snapshot rescue`: saves a backup from the open files of a member that lost them."""

import os
import shutil
from pathlib import Path
from tempfile import TemporaryDirectory

from trouped.cli.command import Arguments
from trouped.cli.etcdctl.errors import CommandError
from trouped.cli.local_member import local_member
from trouped.cli.tools.backup_file import refuse_encrypted_name
from trouped.observe.peek import ask_actor
from trouped.storage.bolt.dump import dump
from trouped.storage.db.database import CURRENT, FIRST_FILE
from trouped.storage.fs.failures import UNUSABLE
from trouped.storage.fs.files import OsFiles
from trouped.storage.fs.presence import path_exists
from trouped.transport.local.run_directory import RunDirectoryError
from trouped.transport.shm.table import Cell


def run(arguments: Arguments) -> None:
    """Copy the database that the supervisor holds to beside the named file, and export it."""
    target = Path(arguments.positional[0]).absolute()
    refuse_encrypted_name(target)
    try:
        links = _held_links(arguments)
    except RunDirectoryError as error:
        error.add_note(
            "If the member still runs, do not stop it: pass the --run-dir that it has logged"
        )
        raise
    if not links:
        raise CommandError(
            "the member holds no deleted database. If it still serves, use `snapshot save`"
        )
    if path_exists(target) or target.is_symlink():
        raise CommandError(f"{target} already exists")
    try:
        with TemporaryDirectory(dir=target.parent, prefix=f"{target.name}.") as scratch:
            database, part = Path(scratch, "db"), Path(scratch, "backup")
            database.mkdir()
            (database / CURRENT).write_text(FIRST_FILE)
            for link, suffix in zip(links, ("", "-wal"), strict=True):
                shutil.copyfile(link, database / f"{FIRST_FILE}{suffix}")
            with open(os.open(part, os.O_WRONLY | os.O_CREAT, 0o600), "wb") as file:
                revision, _ = dump(database, file)
                file.flush()
                os.fsync(file.fileno())
            part.rename(target)
        OsFiles().sync_directory(target.parent)
    except (OSError, *UNUSABLE) as error:
        user = f"the member's user ({os.geteuid()})"
        failure = CommandError(f"cannot copy the database to {target} as {user}: {error}")
        if isinstance(error, PermissionError) and error.filename in links:
            failure.add_note("Run troupectl with the member's user, group and capabilities")
        raise failure from None
    print(f"Snapshot of revision {revision} saved at {target}")


def _held_links(arguments: Arguments) -> list[str]:
    with local_member(arguments) as view:
        answer = ask_actor(view, "root", "held-database")
        if answer is None:
            raise CommandError("the member's supervisor does not answer")
        links: list[str] = answer["links"]
        if links and any(view.shm.get(name, Cell.PID) for name in ("applier", "snapshotter")):
            raise CommandError("the member is still closing its database; try again in a moment")
        return links
