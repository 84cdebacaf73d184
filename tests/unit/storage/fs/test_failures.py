"""Which errors show a broken disk, and so stop the member."""

import errno
import ssl

import pytest

from trouped.storage.fs.failures import is_io_error


@pytest.mark.parametrize("number", [errno.EIO, errno.EROFS, errno.EBADMSG, errno.EUCLEAN])
def test_a_broken_disk_is_an_io_error(number: int) -> None:
    assert is_io_error(OSError(number, "failed"))


@pytest.mark.parametrize(
    "error",
    [
        OSError(errno.ENOSPC, "full"),
        ConnectionResetError(errno.ECONNRESET, "reset"),
        ssl.SSLSyscallError(ssl.SSL_ERROR_SYSCALL, "its number is that of EIO"),
    ],
)
def test_a_full_disk_or_a_lost_connection_is_none(error: OSError) -> None:
    assert not is_io_error(error)
