"""The authorities that a server names when it asks for a certificate (RFC 8446, 4.2.4).

A client with several certificates, a Java key store for one, chooses by them. Python's `ssl` has
no call for it, so its OpenSSL is called directly. Where that can't be done nobody is named, which
allows a client to show any; who is let in never depends on it.
"""

from __future__ import annotations

import _ssl
import os
import ssl
import sys
from ctypes import CDLL, c_char_p, c_int, c_void_p
from functools import cache
from typing import Final

PYTHON_MAX: Final = (3, 14)
"""The last CPython known to keep its SSL_CTX first in an SSLContext: that is private."""
NAMES_BYTES_MAX: Final = 30_000
"""Java takes no handshake message of more than 32 KiB, and TLS has no room beyond 64."""
_SIGNATURES: Final = (
    ("SSL_load_client_CA_file", c_void_p, (c_char_p,)),
    ("SSL_CTX_set_client_CA_list", None, (c_void_p, c_void_p)),
    ("OPENSSL_sk_num", c_int, (c_void_p,)),
    ("OPENSSL_sk_value", c_void_p, (c_void_p, c_int)),
    ("i2d_X509_NAME", c_int, (c_void_p, c_void_p)),
    ("ERR_clear_error", None, ()),
)


def name_authorities(context: ssl.SSLContext, path: str) -> None:
    """Have a context that is not in use yet name all authorities of a PEM file, or none."""
    library = openssl()
    if library is None:
        return
    inner = c_void_p.from_address(id(context) + object.__basicsize__)
    names = library.SSL_load_client_CA_file(os.fsencode(path))
    library.ERR_clear_error()  # or this thread's next connection would be blamed
    library.SSL_CTX_set_client_CA_list(inner, names)  # which frees them in its time
    size = sum(
        2 + library.i2d_X509_NAME(library.OPENSSL_sk_value(names, place), None)
        for place in range(library.OPENSSL_sk_num(names))
    )
    if size > NAMES_BYTES_MAX:
        library.SSL_CTX_set_client_CA_list(inner, None)


@cache
def openssl() -> CDLL | None:
    """Return the library that `ssl` is linked with; None if it is not to be called from here."""
    if sys.implementation.name != "cpython" or sys.version_info[:2] > PYTHON_MAX:
        return None
    try:
        library = CDLL(_ssl.__file__)
        for name, result, arguments in _SIGNATURES:
            function = getattr(library, name)
            function.restype, function.argtypes = result, arguments
    except (OSError, AttributeError):  # linked statically
        return None
    return library
