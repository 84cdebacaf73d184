"""The settings and the supervision tree of the member around an isolated actor."""

from collections.abc import Sequence
from pathlib import Path
from typing import Final

from trouped.actors.contracts import Contract
from trouped.actors.wire import kind
from trouped.supervisor.config.config import Config
from trouped.supervisor.config.load import parse
from trouped.supervisor.config.repeats import without_overridden
from trouped.supervisor.isolate import stub_peer
from trouped.supervisor.isolate.errors import IsolatedActorError, UsageError, check_among
from trouped.supervisor.spec import ChildSpec
from trouped.supervisor.tree import children_of

ANYWHERE: Final = "http://127.0.0.1:0"


def configured(name: str, data_dir: Path, flags: Sequence[str], peers: int) -> Config:
    """Return the settings for the actor `name`. `flags` replace the kit's defaults."""
    if isinstance(flags, str):
        raise UsageError(f"flags must be a list, such as [{flags!r}]")
    defaults = [
        "--name=isolated",
        f"--data-dir={data_dir}",
        f"--listen-client-urls={ANYWHERE}",
        f"--advertise-client-urls={ANYWHERE}",
        f"--listen-peer-urls={ANYWHERE}",
        f"--initial-advertise-peer-urls={ANYWHERE}",
        "--gateways=1",
        "--enable-faults",
    ]
    if name == "archiver":
        defaults.append(f"--backup-url={data_dir.absolute().with_name('backup').as_uri()}")
    if peers:
        check_among(name, stub_peer.MESSAGES, "there are no scripted peers for")
        others = (f",m{n}=http://127.0.0.{n}:0" for n in range(2, peers + 2))  # unreachable
        defaults.append(f"--initial-cluster=isolated={ANYWHERE}{''.join(others)}")
    return parse(without_overridden([*defaults, *flags]), {})


def specs_of(config: Config, actor: str, contract: Contract | None) -> tuple[ChildSpec, ...]:
    """Return the member's actors, and any others that a user's own contract names."""
    specs = children_of(config)
    if contract is None:
        return specs
    known = {name for spec in specs for name in (spec.name, kind(spec.name))}
    own = (name for name in (actor, *contract.neighbours) if name not in known)
    return (*specs, *(ChildSpec(name=name, module="", exit_code=1, reason="") for name in own))


def spec_named(name: str, known: Sequence[ChildSpec]) -> ChildSpec:
    """Return one of the member's actors. Raises IsolatedActorError."""
    specs = {spec.name: spec for spec in known}
    if name not in specs:
        raise IsolatedActorError(
            f"no actor {name!r}; there are {', '.join(specs)}. "
            "The archiver runs too. The mirror needs --follow, and your own actor a contract"
        )
    return specs[name]
