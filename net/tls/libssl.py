"""Calls into the OpenSSL that Python's `ssl` module uses, for what that module does not expose.

This needs a known version of CPython and a shared OpenSSL. Every caller has a safe fallback for
other interpreters.
"""

from __future__ import annotations

import _ssl
import ssl
import sys
from collections.abc import Iterable
from ctypes import CDLL, PyDLL, c_void_p
from typing import Any, Final, TypeAlias

PYTHON_MAX: Final = (3, 14)
"""The last CPython known to keep its SSL_CTX first in an SSLContext, which is private."""
Signature: TypeAlias = tuple[str, Any, tuple[Any, ...]]
"""The name, result type and argument types of a C function."""


def bind(signatures: Iterable[Signature], *, release_gil: bool = False) -> CDLL | None:
    """Return the library with these functions declared, or None if it cannot be called."""
    if sys.implementation.name != "cpython" or sys.version_info[:2] > PYTHON_MAX:
        return None
    try:
        library = (CDLL if release_gil else PyDLL)(_ssl.__file__)
        for name, result, arguments in signatures:
            function = getattr(library, name)
            function.restype, function.argtypes = result, arguments
    except (OSError, AttributeError):  # linked statically, or too old
        return None
    return library


def ssl_ctx(context: ssl.SSLContext) -> c_void_p:
    """Return the SSL_CTX of a context. Valid only where `bind` succeeds."""
    return c_void_p.from_address(id(context) + object.__basicsize__)
