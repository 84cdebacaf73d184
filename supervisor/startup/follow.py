"""Checks before a member starts that it can follow the source that --follow names."""

from __future__ import annotations

from contextlib import closing

from trouped.actors.source.client import SourceError, read_password, tls_context
from trouped.kv.auth.state import FRESH
from trouped.kv.errors import FOLLOW_HAS_DATA
from trouped.kv.follow.state import is_following
from trouped.storage.db.database import exists
from trouped.storage.read.reader import Reader
from trouped.supervisor.config.config import Config
from trouped.supervisor.config.errors import StartError


def check_follow(config: Config) -> None:
    """Raise StartError if the member has data of its own, or its credentials are unreadable."""
    directory = config.member_dir / "db"
    if exists(directory):
        with closing(Reader(directory)) as reader, reader.view() as view:
            state, is_empty = view.follow(), (view.revision, view.auth or FRESH) == (1, FRESH)
        if state is None and not is_empty:
            raise StartError(FOLLOW_HAS_DATA.text.removeprefix("trouped: "))
        if state is not None and not is_following(state):
            return  # promoted: the credentials may be gone
    try:
        if config.follow_user:
            read_password(config.follow_password_file)
        if config.follow_cacert or config.follow_cert:
            tls_context(config.for_actors())
    except (SourceError, OSError) as error:
        raise StartError(str(error)) from None
