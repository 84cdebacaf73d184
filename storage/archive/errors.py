"""The errors of an archive. Their texts never contain credentials."""


class ArchiveError(Exception):
    """The archive cannot be read or written. The text says why."""


class DamagedError(ArchiveError):
    """An object is missing, truncated or altered."""


class NameTakenError(ArchiveError):
    """An object was not created, because one with its name exists."""


class UnreadableError(ArchiveError):
    """One object cannot be read, although others can."""


class TransientError(ArchiveError):
    """The server is unreachable, overloaded or failing, so a later attempt may succeed."""


class OutageError(Exception):
    """The destination as a whole cannot be read. No handler of an object's errors may catch it."""

    def __init__(self, error: ArchiveError) -> None:
        super().__init__(f"the backup's destination is unavailable: {error}")


class BadKeyError(ArchiveError):
    """A recipient or an identity, or the file that holds it, is invalid."""


class WrongIdentityError(ArchiveError):
    """Encrypted data cannot be read, because none of its private keys was given."""
