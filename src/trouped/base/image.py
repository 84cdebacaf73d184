"""How a program recognises that it runs in trouped's container image, or in a throwaway cluster."""

from __future__ import annotations

import os
from typing import Final

IN_CONTAINER: Final = "TROUPED_IN_CONTAINER"
"""The environment variable that the image sets."""
TEMPORARY_DATA: Final = "TROUPED_TEMPORARY_DATA"
"""The environment variable that marks a member's data as meant to be lost, as in a test."""
AS_ETCD: Final = "the image that `docker build --target as-etcd` builds"
"""How advice names the image that can replace etcd's."""


def root_image_advice() -> str:
    """Return a last clause for the advice about a denied access, or "" if root is no option."""
    is_unprivileged = os.environ.get(IN_CONTAINER) and os.geteuid() != 0
    return f"; or use {AS_ETCD}, which runs as root like etcd's" if is_unprivileged else ""
