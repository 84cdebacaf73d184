"""The command line of `trouped demo`, and the demo's life from startup to cleanup."""

from __future__ import annotations

import argparse
import asyncio
import gc
import os
import shlex
import signal
import socket
import sys
import tempfile
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from trouped.base.page_address import PATH
from trouped.base.redaction import escaped
from trouped.cli.demo.load import PREFIX, plaintext_config, run_load, why_not_serving
from trouped.cli.etcdctl.config import DEFAULT_PORT
from trouped.cli.etcdctl.errors import CommandError
from trouped.cli.output import warn
from trouped.faults import injector
from trouped.faults.demo_switches import VARIABLE, DemoSwitches
from trouped.net.client.config import ClientConfig
from trouped.supervisor.local.cluster import ClusterError, LocalClusterMember, local_cluster
from trouped.supervisor.local.member import MemberError
from trouped.transport.local.run_directory import RunDirectoryError, find_run_directory

MEMBERS: Final = 3
FLAGS: Final = ("--enable-faults", "--auto-compaction-retention=10m")
RESTART_SECONDS: Final = 10.0
"""How long a member that has failed stays down: long enough to see the cluster without it."""
POLL_SECONDS: Final = 0.2
STOP_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
DESCRIPTION: Final = (
    "Start three members on loopback, with temporary data, fault injection and a light load. "
    "Ctrl-C stops them and deletes the data."
)


def run(argv: Sequence[str]) -> int:
    """Run the demo until it is interrupted, and return the exit code."""
    arguments = _parser().parse_args(argv)
    gc.enable()
    for number in STOP_SIGNALS:
        signal.signal(number, _interrupt)
    try:
        if arguments.endpoints is None:
            _run_own_cluster(_first_port(arguments.port))
        else:
            configs = [plaintext_config(text.strip()) for text in arguments.endpoints.split(",")]
            asyncio.run(_load_given_cluster(configs))
    except (CommandError, ClusterError, MemberError, RunDirectoryError, OSError) as error:
        print("Error: " + escaped(str(error), keep="\n"), file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        print("\nThe demo has stopped.")
    return 0


def _interrupt(*_: object) -> None:
    """End the demo. Further signals are ignored, so that none of them interrupts the cleanup."""
    for number in STOP_SIGNALS:
        signal.signal(number, signal.SIG_IGN)
    raise KeyboardInterrupt


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="trouped demo", description=DESCRIPTION)
    choice = parser.add_mutually_exclusive_group()
    choice.add_argument(
        "--port",
        type=_port,
        help=f"m1's client port; 0 is any free port (default: {DEFAULT_PORT} if it is free)",
    )
    choice.add_argument(
        "--endpoints",
        metavar="HOST:PORT,...",
        help=f"start no members, and send the load to these; it writes keys in {PREFIX.decode()}",
    )
    return parser


def _port(text: str) -> int:
    if not (text.isascii() and text.isdigit() and len(text) <= 5 and int(text) <= 65535):
        raise argparse.ArgumentTypeError(f"{text!r} is not a port number from 0 to 65535")
    return int(text)


def _first_port(given: int | None) -> int:
    """Return the first member's client port, or 0 for any. Raises CommandError."""
    port = DEFAULT_PORT if given is None else given
    try:
        socket.create_server(("127.0.0.1", port)).close()
    except OSError:
        if given is not None:
            raise CommandError(
                f"cannot listen on port {port}; choose another with --port"
            ) from None
        return 0
    return port


def _run_own_cluster(first_port: int) -> None:
    print(f"Starting {MEMBERS} members...", flush=True)
    with tempfile.TemporaryDirectory(prefix="trouped-demo-") as folder:
        switches = DemoSwitches(Path(folder, "switches"))
        switches.directory.mkdir()
        os.environ[VARIABLE] = str(switches.directory)  # the members inherit it
        cluster = local_cluster(Path(folder), MEMBERS, FLAGS)
        cluster.members[0].client_port = first_port
        for member in cluster.members:
            member.dies_with_parent = True
            switches.set(member.name, stopped=False)
        try:
            cluster.start()
            _print_instructions(cluster.members, folder)
            asyncio.run(_serve(cluster.members, switches))
        finally:
            for member in cluster.members:
                if member.running:
                    with suppress(MemberError):  # it has then been killed instead
                        member.terminate()
            cluster.stop()


def _print_instructions(members: list[LocalClusterMember], folder: str) -> None:
    first = members[0]
    key = injector.key(find_run_directory(str(first.data_dir), {}))
    data_dir = shlex.quote(str(first.data_dir))
    print(
        f"\nStatus page:  {first.url}{PATH}#key={key}\n"
        f"Endpoints:    {','.join(member.url for member in members)}\n"
        f"Data, logs:   {folder}\n\n"
        "Try these in another terminal:\n"
        f"  troupectl put greeting hello --endpoints {first.url}\n"
        f"  troupectl top --data-dir {data_dir}\n"
        f"  troupectl fault kill raft-node --data-dir {data_dir}\n\n"
        "Press Ctrl-C to stop the members and delete their data.",
        flush=True,
    )


async def _serve(members: list[LocalClusterMember], switches: DemoSwitches) -> None:
    loads = (run_load(plaintext_config(member.url)) for member in members)
    await asyncio.gather(*loads, *(_supervise(member, switches) for member in members))


async def _supervise(member: LocalClusterMember, switches: DemoSwitches) -> None:
    """Restart a member whenever it fails, and stop or start it when the status page asks."""
    name = member.name
    while True:
        await asyncio.sleep(POLL_SECONDS)
        assert member.process is not None
        code = member.process.poll()
        if switches.is_stopped(name):
            member.process.terminate()
            await _wait_for_start(member, switches)
        elif code == 0:  # it was removed from the cluster, or stopped with a signal
            switches.set(name, stopped=True)
        elif code is not None:
            print(f"{name} exited with {code}, and restarts in {RESTART_SECONDS:g} s.", flush=True)
            await asyncio.sleep(RESTART_SECONDS)
            member.spawn()


async def _wait_for_start(member: LocalClusterMember, switches: DemoSwitches) -> None:
    """Wait until a stopping member has exited and is asked to run again, and then start it."""
    while member.running:
        await asyncio.sleep(POLL_SECONDS)
    print(f"{member.name} has stopped. The status page can start it again.", flush=True)
    while switches.is_stopped(member.name):
        await asyncio.sleep(POLL_SECONDS)
    print(f"{member.name} is starting.", flush=True)
    member.spawn()


async def _load_given_cluster(configs: list[ClientConfig]) -> None:
    print(f"Waiting for {escaped(configs[0].endpoints[0].authority)}...", flush=True)
    reported = ""
    while reason := await why_not_serving(configs[0]):
        if reason != reported:
            warn(f"Still waiting: {reason}")
        reported = reason
        await asyncio.sleep(POLL_SECONDS)
    print(f"Status page:  {_page_of(configs[0])}", flush=True)
    await asyncio.gather(*map(run_load, configs))


def _page_of(config: ClientConfig) -> str:
    """Return the address of a given member's status page.

    In compose.yaml the demo shares that member's run directory, and ETCD_RUN_DIR names it. The
    address is then the one that `troupectl page` prints, with the key for fault injection.
    """
    endpoint = config.endpoints[0]
    if not os.environ.get("ETCD_RUN_DIR"):
        return escaped(f"http://{endpoint.authority}{PATH}")
    try:
        key = injector.key(find_run_directory(None, os.environ))
    except RunDirectoryError as error:
        warn(f"Warning: cannot read the key for fault injection: {error}")
        key = ""
    return f"http://localhost:{endpoint.port}{PATH}" + (f"#key={key}" if key else "")
