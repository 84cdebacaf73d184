"""Somebody reads a long range at every moment: the database's log begins anew all the same."""

from __future__ import annotations

import threading
from pathlib import Path

import pytest

from tests.support.member.long_reads import begun_anew
from tests.support.supervisor.toys import eventually
from trouped.etcdpb import rpc_pb2 as pb
from trouped.pytest_trouped.client import Client
from trouped.pytest_trouped.member import Member
from trouped.storage.fs.files import SCALE_VARIABLE

pytestmark = [pytest.mark.e2e, pytest.mark.long, pytest.mark.usefixtures("patient")]

KEYS = 20_000
READERS = 6
EVERYTHING = pb.RangeRequest(key=b"\0", range_end=b"\0")


def test_the_log_begins_anew_while_there_is_always_somebody_who_reads(tmp_path: Path) -> None:
    stop, answers = threading.Event(), []
    flags = ["--gateways=1"]
    with Member(tmp_path, flags=flags, environ={SCALE_VARIABLE: "64"}) as member:
        with Client(member.endpoint) as client:
            for first in range(0, KEYS, 100):
                puts = [
                    pb.RequestOp(request_put=pb.PutRequest(key=b"%06d" % key, value=b"x" * 500))
                    for key in range(first, first + 100)
                ]
                assert client.answer(pb.TxnRequest(success=puts), timeout=30.0).ok

        def read() -> None:
            with Client(member.endpoint) as client:
                while not stop.is_set():
                    answers.append(client.answer(EVERYTHING, timeout=60.0).ok)

        def write() -> None:
            with Client(member.endpoint) as client:
                while not stop.is_set():
                    assert client.answer(
                        pb.PutRequest(key=b"%06d" % 7, value=b"y" * 100_000), timeout=30.0
                    ).ok

        threads = [threading.Thread(target=read) for _ in range(READERS)]
        threads.append(threading.Thread(target=write))
        for thread in threads:
            thread.start()
        try:
            (log,) = Path(member.data_dir, "member", "db").glob("*-wal")
            eventually(lambda: len(answers) >= READERS, "everybody reads")
            before = begun_anew(log)
            eventually(lambda: begun_anew(log) >= before + 2, "the log has begun anew twice")
        finally:
            stop.set()
            for thread in threads:
                thread.join()
    assert all(answers)
