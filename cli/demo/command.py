"""The command line of `trouped demo`, and the demo's life from startup to cleanup."""

from __future__ import annotations

import argparse
import asyncio
import gc
import os
import signal
import sys
import tempfile
from collections.abc import Coroutine, Sequence
from pathlib import Path
from typing import Any, Final

from trouped.base.page_address import PATH
from trouped.cli.demo import members as demo_members
from trouped.cli.demo.load import PREFIX, is_serving, plaintext_config, run_load
from trouped.cli.demo.members import POLL_SECONDS, DemoMember
from trouped.cli.etcdctl.config import DEFAULT_PORT, ClientConfig
from trouped.cli.etcdctl.errors import CommandError
from trouped.cli.etcdctl.terminal import escaped
from trouped.observe import fault_client
from trouped.transport.local.run_directory import RunDirectoryError, find_run_directory

STOP_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
DESCRIPTION: Final = (
    "Start three members on loopback, with temporary data, fault injection and a light load. "
    "Ctrl-C stops them and deletes the data."
)


def run(argv: Sequence[str]) -> int:
    """Run the demo until it is interrupted, and return the exit code."""
    arguments = _parser().parse_args(argv)
    gc.enable()
    try:
        if arguments.endpoints is None:
            _run_own_cluster(_first_port(arguments.port))
        else:
            configs = [plaintext_config(text.strip()) for text in arguments.endpoints.split(",")]
            asyncio.run(_until_signal(_load_given_cluster(configs)))
    except (CommandError, OSError) as error:
        print("Error: " + escaped(str(error), keep="\n"), file=sys.stderr)
        return 1
    return 0


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="trouped demo", description=DESCRIPTION)
    choice = parser.add_mutually_exclusive_group()
    choice.add_argument(
        "--port",
        type=_port,
        help=f"m1's client port; 0 is any free port (default: {DEFAULT_PORT} if free)",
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
    if given is None:
        return DEFAULT_PORT if demo_members.is_free(DEFAULT_PORT) else 0
    if not demo_members.is_free(given):
        raise CommandError(f"cannot listen on port {given}; choose another with --port")
    return given


def _run_own_cluster(first_port: int) -> None:
    # From here on, signals are delivered only while `_until_signal` waits, so that none of them
    # interrupts the cleanup.
    signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)
    with tempfile.TemporaryDirectory(prefix="trouped-demo-") as folder:
        members = demo_members.plan(Path(folder), first_port)
        try:
            asyncio.run(_until_signal(_serve(members)))
        finally:
            demo_members.stop(members)
    print("\nStopped the members and deleted their data.")


async def _until_signal(work: Coroutine[Any, Any, None]) -> None:
    """Run `work` until a stop signal arrives. Further stop signals are then blocked."""
    task = asyncio.create_task(work)
    for number in STOP_SIGNALS:
        asyncio.get_running_loop().add_signal_handler(number, task.cancel)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, STOP_SIGNALS)
    await asyncio.wait([task])
    signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)
    if not task.cancelled():
        task.result()


async def _serve(members: list[DemoMember]) -> None:
    print("Starting three members...", flush=True)
    for member in members:
        member.start()
    configs = [plaintext_config(member.client_url) for member in members]
    for config in configs:
        while not await is_serving(config):
            _check_running(members)
            await asyncio.sleep(POLL_SECONDS)
    first = members[0]
    key = fault_client.key(find_run_directory(str(first.data_dir), {}))
    endpoints = ",".join(member.client_url for member in members)
    print(
        f"\nStatus page:  {first.client_url}{PATH}#key={key}\n"
        f"Endpoints:    {endpoints}\n"
        f"Data, logs:   {first.folder}\n\n"
        "Try these in another terminal:\n"
        f"  troupectl put greeting hello --endpoints {first.client_url}\n"
        f"  troupectl top --data-dir {first.data_dir}\n"
        f"  troupectl fault kill raft-node --data-dir {first.data_dir}\n\n"
        "Press Ctrl-C to stop the members and delete their data.",
        flush=True,
    )
    await asyncio.gather(*map(run_load, configs), *(m.restart_after_failures() for m in members))


def _check_running(members: list[DemoMember]) -> None:
    """Raise CommandError, with the end of its log, if a member has exited."""
    for member in members:
        if member.exit_code is not None:
            last_lines = member.log_path.read_text(errors="replace").splitlines()[-3:]
            raise CommandError("\n".join([f"{member.name} could not start:", *last_lines]))


async def _load_given_cluster(configs: list[ClientConfig]) -> None:
    print(f"Waiting for {escaped(configs[0].endpoints[0].authority)}...", flush=True)
    while not await is_serving(configs[0]):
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
        key = fault_client.key(find_run_directory(None, os.environ))
    except RunDirectoryError as error:
        raise CommandError(str(error)) from None
    return f"http://localhost:{endpoint.port}{PATH}" + (f"#key={key}" if key else "")
