"""One simulated member. It takes the place of the supervisor's processes, sockets and restarts."""

from __future__ import annotations

import os
import shutil
import socket
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from tests.sim.members.disk import Volume
from trouped.actors.gateway.kv.proposals import SessionClosedError
from trouped.actors.peering.admission import REMOVED_EXIT_CODE
from trouped.actors.runtime.main import run
from trouped.actors.shared.applier_state import ApplierState
from trouped.actors.shared.raft_state import RaftState
from trouped.actors.shared.transport_state import TransportState
from trouped.actors.simulated.scheduler import Killed, Machine, Process
from trouped.base.records import replaced
from trouped.base.start_error import StartError
from trouped.storage.fs.failures import STORAGE_EXIT_CODE
from trouped.storage.fs.quarantine import QUARANTINE_EXIT_CODE, quarantine_for
from trouped.supervisor.bootstrap.replacement import replace_member
from trouped.supervisor.config.errors import ConfigError
from trouped.supervisor.config.load import parse
from trouped.supervisor.isolate.actor_classes import class_in
from trouped.supervisor.spec import ChildSpec
from trouped.supervisor.startup.member import write_info
from trouped.supervisor.startup.quarantine import is_quarantined, lift_if_whole
from trouped.supervisor.startup.start import _prepare
from trouped.supervisor.tree import children_of
from trouped.transport.local.context import ActorContext
from trouped.transport.local.log import Logger
from trouped.transport.local.run_directory import AUDIT_SOCKET, SHM_FILE
from trouped.transport.shm.table import Cell, SharedTable, State

if TYPE_CHECKING:
    from tests.sim.members.cluster import Cluster


class Member:
    def __init__(self, cluster: Cluster, number: int) -> None:
        self._cluster = cluster
        self._scheduler = cluster.scheduler
        self.name = f"m{number}"
        self.machine = Machine(f"127.0.1.{number}")
        self.peer_url = f"http://{self.machine.address}:2380"
        self.data_dir = cluster.folder / self.name
        self.volume = cluster.world.disk.volumes[self.machine.address] = Volume(self.data_dir)
        self.processes: dict[str, Process] = {}
        self.has_wrong_data = False
        """Whether a fault has spoiled the data, so that the member may stop itself."""
        self.initial_cluster_state = "new"
        self.is_on = False
        self._starts = 0
        self._listeners: dict[str, socket.socket] = {}
        self._log_fd = cluster.trace.log_of(self.name)
        self.log = Logger(self._log_fd, "root").write  # the member is its own LogSink

    def __repr__(self) -> str:
        return self.name

    def start(self) -> None:
        if self.is_on:
            return
        self.is_on = True
        self._starts += 1
        self.run_dir = self._cluster.folder / f"{self.name}-run{self._starts}"
        self.run_dir.mkdir()
        self.data_dir.mkdir(mode=0o700, exist_ok=True)
        (self.data_dir / "member").mkdir(mode=0o700, exist_ok=True)
        self._config = replaced(parse(self._flags(), {}), cores=2)
        self._specs = children_of(self._config)
        names = ["root", *(spec.name for spec in self._specs)]
        self.shm = SharedTable(self.run_dir / SHM_FILE, create=names)
        self.raft, self.applier = RaftState(self.shm), ApplierState(self.shm)
        self.transport = TransportState(self.shm)
        self._cluster.world.network.peer_ports[self.machine.address] = self._listen("peer")
        self._spawn("root", self._start_up, self._started_up)

    def stop(self) -> None:
        """Kill all processes."""
        self.is_on = False
        self._cluster.world.network.peer_ports.pop(self.machine.address, None)
        while self.processes:
            self._scheduler.kill(self.processes.popitem()[1])
        while self._listeners:
            with self._listeners.popitem()[1] as listener:
                listener.shutdown(socket.SHUT_RDWR)

    def lose_power(self) -> None:
        self.stop()
        self.volume.lose_power(self._cluster.chance)
        self.machine.booted_at = self._scheduler.now - 20

    def wipe(self) -> None:
        self.lose_power()
        shutil.rmtree(self.data_dir)
        self.has_wrong_data = False

    def take_audit_log(self) -> bytes:
        """Return what the gateways have sent for the audit log since the last call."""
        listener, text = self._listeners[AUDIT_SOCKET], b""
        listener.setblocking(False)
        with suppress(BlockingIOError):
            while True:
                self._auditors.append(listener.accept()[0])
        for connection in self._auditors:
            with suppress(BlockingIOError):
                text += connection.recv(1 << 22, socket.MSG_DONTWAIT)
        return text

    def _flags(self) -> list[str]:
        cluster, client_url = self._cluster, f"http://{self.machine.address}:2379"
        flags = cluster.plan.flags | {
            "name": self.name,
            "data-dir": self.data_dir,
            "listen-peer-urls": self.peer_url,
            "initial-advertise-peer-urls": self.peer_url,
            "listen-client-urls": client_url,
            "advertise-client-urls": client_url,
            "initial-cluster": ",".join(f"{one}={one.peer_url}" for one in cluster.members),
            "initial-cluster-state": self.initial_cluster_state,
            "backup-url": cluster.backup_url if cluster.plan.has_backup else "",
        }
        return [f"--{flag}={value}" for flag, value in flags.items()]

    def _listen(self, purpose: str) -> str:
        listener = self._listeners[purpose] = socket.socket(socket.AF_UNIX)
        listener.bind(str(self.run_dir / purpose))
        listener.listen(1024)
        return listener.getsockname()

    def _spawn(self, name, main, exited) -> None:
        def handle_exit() -> None:
            if self.processes.get(name) is process:
                del self.processes[name]
                exited(process.error)

        process = self.processes[name] = self._scheduler.spawn(name, self.machine, main)
        process.at_exit[self] = partial(self._scheduler.after, 0.001, handle_exit)

    def _start_up(self) -> None:
        """Take the steps of `supervisor.startup.start` that concern the data."""
        config = self._config
        lift_if_whole(config, self)
        if is_replaced := is_quarantined(config):
            replace_member(config, (), self)
            config, self.has_wrong_data = replaced(config, initial_cluster_state="existing"), False
            self._cluster.count("member replaced itself")
        self._config, _ = _prepare(config, self, {}, has_joined=is_replaced)

    def _started_up(self, error: BaseException | None) -> None:
        if error is None:
            self._listen("client")
            self._listen(AUDIT_SOCKET)
            self._auditors: list[socket.socket] = []
            urls = {"client": []}
            write_info(self.run_dir, self._specs, name=self.name, data_dir=self.data_dir, urls=urls)
            for spec in self._specs:
                self._start_actor(spec, self._starts)
            return
        if self.has_wrong_data and (found := quarantine_for(error, self.data_dir / "member")):
            found.write()
        elif not isinstance(error, ConfigError | StartError):
            self._fail("the start", error)
        self._exit(error)  # if it never starts, the cluster does not recover

    def _start_actor(self, spec: ChildSpec, start: int) -> None:
        if not self.is_on or start != self._starts:
            return
        incarnation = self.shm.get(spec.name, Cell.INCARNATION) + 1
        cells = {Cell.INCARNATION: incarnation, Cell.STATE: State.STARTING, Cell.TAG: 0}
        for cell, value in (cells | {Cell.PID: os.getpid()}).items():
            self.shm.set(spec.name, cell, value)
        listeners = {name: one for name, one in self._listeners.items() if name in spec.listens}
        context = ActorContext(
            name=spec.name,
            module=spec.module,
            incarnation=incarnation,
            run_dir=self.run_dir,
            data_dir=self.data_dir,
            member_name=self.name,
            config=self._config.for_actors(),
            sockets={name: (os.dup(one.fileno()),) for name, one in listeners.items()},
            lock_fd=-1,
            log_fd=self._log_fd,
            root_pid=os.getpid(),
        )
        main = partial(run, class_in(spec.module), context)
        self._spawn(spec.name, main, partial(self._actor_exited, spec))

    def _actor_exited(self, spec: ChildSpec, error: BaseException | None) -> None:
        self.shm.set(spec.name, Cell.PID, 0)
        code = error.code if isinstance(error, SystemExit) else None
        if error is None or isinstance(error, Killed | SessionClosedError):
            delay = self._cluster.chance.uniform(0.005, 0.1)
            self._scheduler.after(delay, self._start_actor, spec, self._starts)
        elif code == REMOVED_EXIT_CODE:
            self.stop()
        elif code in (STORAGE_EXIT_CODE, QUARANTINE_EXIT_CODE) and self.has_wrong_data:
            self._cluster.count("wrong data found")
            self._exit(error.__cause__)
        else:
            self._fail(spec.name, error)

    def _exit(self, reason: BaseException) -> None:
        """End the member, and start it again as a service manager would."""
        self._cluster.trace.note(f"{self} exits: {reason}")
        self.stop()
        self._scheduler.after(2.0, self._cluster.start_unless_held, self)

    def _fail(self, what: str, error: BaseException) -> None:
        raise AssertionError(
            f"{what} of {self} has crashed: {error.__cause__ or error!r}"
        ) from error
