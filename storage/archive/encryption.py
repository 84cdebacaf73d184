"""Encrypts and decrypts backups in the age format (https://age-encryption.org/v1), with pyrage.

A *recipient* is a public key, and an *identity* is its private key. Both are the X25519 keys of
`age-keygen`. No error repeats the text of a key, because it may be a private one.

pyrage and greenlet are imported at first use, so a process without encryption loads neither. The
bytes and the length of a ciphertext are random, also in the simulation.
"""

from __future__ import annotations

import codecs
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from trouped.base.redaction import has_private_key, redact_keys
from trouped.storage.archive.errors import BadKeyError, DamagedError, WrongIdentityError

MAGIC: Final = b"age-encryption.org/v1\n"
"""The start of every encrypted file."""
_KEY_FILE_BYTES_MAX: Final = 1 << 20
_OUTPUT_BYTES: Final = 1 << 20


class Identities:
    """The private keys of an identity file. `recipients` are their public keys, sorted."""

    def __init__(self, keys: list[Any]) -> None:
        self.keys = keys
        self.recipients = tuple(sorted({str(key.to_public()) for key in keys}))


def parse_recipients(text: str) -> tuple[str, ...]:
    """Return the public keys in a text, one a line, sorted and unique. Raises BadKeyError."""
    from pyrage import RecipientError, x25519

    if has_private_key(text):
        raise BadKeyError("found a private key; give only the public key, from `age-keygen -y`")
    found = set()
    for place, line in _key_lines(text):
        try:
            found.add(str(x25519.Recipient.from_str(line)))
        except (RecipientError, UnicodeEncodeError):
            raise BadKeyError(f"{place}expected a public key from age-keygen (age1...)") from None
    if not found:
        raise BadKeyError("found no public key (age1...)")
    return tuple(sorted(found))


def read_recipients(values: Iterable[str], path: str | None, flag: str) -> tuple[str, ...]:
    """Merge the keys of the flags `<flag>` and `<flag>s-file`. Raises BadKeyError.

    A flag that is given must have a key, so that an empty value never turns encryption off.
    """
    found: set[str] = set()
    source = flag
    try:
        for value in values:
            found.update(parse_recipients(value))
        if path is not None:
            source = f"{flag}s-file {redact_keys(path)}".strip()
            found.update(parse_recipients(_read_key_file(path)))
    except BadKeyError as error:
        raise BadKeyError(f"{source}: {error}") from None
    return tuple(sorted(found))


def read_identities(path: str | Path) -> Identities:
    """Read the private keys in the file of --identity. Raises BadKeyError."""
    try:
        keys = [_parse_identity(*line) for line in _key_lines(_read_key_file(path))]
        if not keys:
            raise BadKeyError("found no private key")
    except BadKeyError as error:
        source = f"--identity {redact_keys(str(path))}".strip()
        raise BadKeyError(f"{source}: {error}") from None
    return Identities(keys)


def _parse_identity(place: str, line: str) -> Any:
    from pyrage import IdentityError, x25519

    try:
        return x25519.Identity.from_str(line)
    except IdentityError:
        found = ", not a public key" if line.startswith("age1") else ""
        if line.startswith((MAGIC.decode().strip(), "-----BEGIN AGE ENCRYPTED")):
            found = "; decrypt this file with `age -d` first"
        raise BadKeyError(f"{place}expected a private key from age-keygen{found}") from None


def _read_key_file(path: str | Path) -> str:
    if not path or has_private_key(str(path)):
        raise BadKeyError("expected the name of a file")
    try:
        with open(path, "rb") as file:
            data = file.read(_KEY_FILE_BYTES_MAX + 1)
    except OSError as error:
        raise BadKeyError((error.strerror or str(error)).lower()) from None
    if len(data) > _KEY_FILE_BYTES_MAX:
        raise BadKeyError("too large for a file of keys")
    is_utf16 = data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    return data.decode("utf-16" if is_utf16 else "utf-8-sig", "replace")


def _key_lines(text: str) -> Iterator[tuple[str, str]]:
    """Yield ("line N: ", the key) for each line that is not blank or a comment."""
    lines = text.splitlines()
    for number, line in enumerate(lines, 1):
        if key := line.partition("#")[0].strip(" \t\xa0\ufeff"):
            yield f"line {number}: " if len(lines) > 1 else "", key


def encrypt(data: bytes, recipients: Iterable[str]) -> bytes:
    """Encrypt data that fits in memory."""
    return b"".join(encrypt_chunks([data], recipients))


def decrypt(data: bytes, identities: Identities) -> bytes:
    """Decrypt data that fits in memory. Raises WrongIdentityError or DamagedError."""
    return b"".join(decrypt_chunks([data], identities))


def encrypt_chunks(chunks: Iterable[bytes], recipients: Iterable[str]) -> Iterator[bytes]:
    """Encrypt a stream in bounded memory. The identity of any one recipient decrypts it."""
    from pyrage import encrypt_io, x25519

    keys = [x25519.Recipient.from_str(recipient) for recipient in recipients]
    assert keys, "no recipients"
    return _Pump(chunks).run(lambda pump: encrypt_io(pump, pump, keys))


def decrypt_chunks(chunks: Iterable[bytes], identities: Identities) -> Iterator[bytes]:
    """Decrypt a stream in bounded memory. Raises WrongIdentityError or DamagedError.

    Damage shows only when the stream reaches it, so the caller must discard what it has received.
    Damage to a recipient's line in the age header looks like a wrong identity.
    """
    from pyrage import DecryptError, decrypt_io

    def run(pump: _Pump) -> None:
        try:
            decrypt_io(pump, pump, identities.keys)
        except (DecryptError, OSError) as error:
            if str(error) == "No matching keys found":
                keys = ", ".join(identities.recipients)
                raise WrongIdentityError(
                    f"not encrypted for the key of --identity ({keys})"
                ) from None
            raise DamagedError("the encrypted data is truncated or altered") from None

    return _Pump(chunks).run(run)


class _Pump:
    """Turns a pyrage call, which reads one file and writes another, into an iterator.

    The call runs in a greenlet, with this object as both files. It is suspended when it needs a
    chunk or has filled one. All I/O thus happens in the caller's stack, so its exceptions keep
    their types, and no thread is needed. One thread must consume the whole iterator.
    """

    def __init__(self, chunks: Iterable[bytes]) -> None:
        self._chunks = filter(None, chunks)
        self._input = memoryview(b"")
        self._has_ended = False
        self._output: list[bytes] = []
        self._output_bytes = 0
        self._call: Any = None

    def run(self, call: Callable[[_Pump], None]) -> Generator[bytes, None, None]:
        """Yield what `call(self)` writes."""
        from greenlet import greenlet

        self._call = greenlet(lambda: call(self))
        try:
            while not self._call.dead:
                if not self._input and not self._has_ended:
                    self._input = memoryview(next(self._chunks, b""))
                    self._has_ended = not self._input
                self._resume()
                if self._output_bytes >= _OUTPUT_BYTES or (self._call.dead and self._output):
                    output, self._output, self._output_bytes = self._output, [], 0
                    yield b"".join(output)
        finally:
            self._abandon()

    def read(self, size: int) -> bytes:
        """Return up to `size` bytes of input to pyrage."""
        while not self._input and not self._has_ended:
            self._call.parent.switch()
        data, self._input = self._input[:size], self._input[size:]
        return bytes(data)

    def write(self, data: bytes) -> int:
        """Take output from pyrage."""
        self._output.append(data)
        self._output_bytes += len(data)
        if self._output_bytes >= _OUTPUT_BYTES:
            self._call.parent.switch()
        return len(data)

    def _resume(self) -> None:
        from greenlet import getcurrent

        self._call.parent = getcurrent()
        self._call.switch()

    def _abandon(self) -> None:
        """End the input of an unfinished call, so that it returns and frees its memory."""
        self._input, self._has_ended = memoryview(b""), True
        with suppress(DamagedError):  # the input ends early, and the output is not used
            while self._call:
                self._resume()
