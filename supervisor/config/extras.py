"""Checks at startup that the optional Python packages needed by the flags are installed.

Only --enable-distributed-tracing needs any: the OpenTelemetry packages of the extra `tracing`.
"""

from __future__ import annotations

from typing import Final

from trouped.base.start_error import StartError
from trouped.supervisor.config.config import Config

TRACING: Final = ("opentelemetry.sdk.trace", "opentelemetry.exporter.otlp.proto.grpc")
"""Modules that the extra `tracing` provides."""


def check_extras(config: Config) -> None:
    """Raise StartError if tracing is enabled but the OpenTelemetry packages are not installed."""
    if config.enable_distributed_tracing and not _has_tracing():
        raise StartError(
            "--enable-distributed-tracing needs more packages: "
            "run pip install '.[tracing]' in trouped's source directory"
        )


def _has_tracing() -> bool:
    from importlib.util import find_spec

    try:
        return all(find_spec(name) is not None for name in TRACING)
    except ModuleNotFoundError:  # a parent package is missing
        return False
