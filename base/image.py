"""How a program recognises that it runs in trouped's container image."""

from __future__ import annotations

from typing import Final

IN_CONTAINER: Final = "TROUPED_IN_CONTAINER"
"""The environment variable that the image sets."""
