"""The warning at startup about a memory limit that is too small."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from trouped.supervisor.startup.container import warn_if_memory_is_short


@pytest.mark.parametrize(
    ("memory_mib", "gateways", "advice"),
    [
        (128, 1, ["raise the memory limit to at least 256 MiB"]),
        (256, 1, []),
        (256, 3, ["raise the memory limit to at least 336 MiB, or lower --gateways"]),
        (0, 1, []),  # the limit is unknown
    ],
)
def test_too_little_memory_is_logged_with_the_amount_needed(
    memory_mib: int, gateways: int, advice: list[str]
) -> None:
    logged = []
    sink = SimpleNamespace(log=lambda level, text, **fields: logged.append(fields["advice"]))
    config = SimpleNamespace(gateways=gateways, standby_gateways=1)

    warn_if_memory_is_short(config, memory_mib << 20, sink)

    assert logged == advice
