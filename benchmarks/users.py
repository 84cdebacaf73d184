"""`make bench-users`: measures the cost of authentication, with two trouped members.

One member has authentication enabled, with 1,000 users and 1,000 roles that each grant ten key
ranges. Its load comes from one of those users. The other member has no authentication. The load
alternates between the members, and the results are printed as a table.
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import Any, Final

from benchmarks import report, unary
from benchmarks.generator import Options, load
from benchmarks.members import Server, members
from benchmarks.pairs import ratios, spread, turns
from benchmarks.payloads import frame
from trouped.etcdpb import rpc_pb2 as pb
from trouped.etcdpb.auth_pb2 import Permission

USERS: Final = 1_000
RANGES: Final = 10
KEYS: Final = 10_000
ADDED_AT_ONCE: Final = 50
WORKLOADS: Final = (("put", 100), ("put", 1000), ("range", 100), ("range", 1000))


def ask(endpoint: str, method: str, request: Any) -> bytes:
    """Call a method of the Auth service."""
    path = f"/etcdserverpb.Auth/{method}"
    return unary.call(endpoint, path, frame(request.SerializeToString()), 30.0)


def add_user(endpoint: str, number: int) -> None:
    """Add a user with a role of its own. User 0 is the one that sends the load."""
    name = f"user-{number}"
    add = pb.AuthUserAddRequest(name=name, options={"no_password": True})
    if not number:
        add = pb.AuthUserAddRequest(name=name, password=name)
    ask(endpoint, "UserAdd", add)
    ask(endpoint, "RoleAdd", pb.AuthRoleAddRequest(name=name))
    for place in range(RANGES):
        key = b"/benchmark/" if not number and not place else b"/%d/%d/" % (number, place)
        permission = Permission(permType=Permission.READWRITE, key=key, range_end=key[:-1] + b"0")
        grant = pb.AuthRoleGrantPermissionRequest(name=name, perm=permission)
        ask(endpoint, "RoleGrantPermission", grant)
    ask(endpoint, "UserGrantRole", pb.AuthUserGrantRoleRequest(user=name, role=name))


def let_in(endpoint: str) -> str:
    """Add the users and roles, and enable authentication.

    Returns the auth token of user 0, who sends the load.
    """
    ask(endpoint, "UserAdd", pb.AuthUserAddRequest(name="root", password="root"))
    ask(endpoint, "UserGrantRole", pb.AuthUserGrantRoleRequest(user="root", role="root"))
    with ThreadPoolExecutor(ADDED_AT_ONCE) as threads:
        list(threads.map(lambda number: add_user(endpoint, number), range(USERS)))
    ask(endpoint, "AuthEnable", pb.AuthEnableRequest())
    request = pb.AuthenticateRequest(name="user-0", password="user-0")
    return pb.AuthenticateResponse.FromString(ask(endpoint, "Authenticate", request)).token


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the benchmark."""
    options = argparse.ArgumentParser(prog="benchmarks.users", description=__doc__)
    options.add_argument("--pairs", type=int, default=7)
    options.add_argument("--seconds", type=float, default=3.0)
    given = options.parse_args(arguments)
    subject = Server.named("trouped")
    rows = []
    with members([replace(subject, label="with users"), subject]) as (guarded, open_to_all):
        token = let_in(guarded.endpoint)
        for op, in_flight in WORKLOADS:
            wanted = Options(op=op, in_flight=in_flight, seconds=given.seconds, keys=KEYS)
            loads = (
                (guarded.endpoint, replace(wanted, token=token)),
                (open_to_all.endpoint, wanted),
            )
            found: list[list[float]] = [[], []]
            for order in turns(given.pairs):
                for which in order:
                    found[which].append(load(*loads[which]).ops_per_second)
            ratio = spread(ratios(*found))
            speeds = [f"{spread(runs).median:,.0f}" for runs in found]
            rows.append([f"{op} {in_flight}", *speeds, report.spread_text(ratio)])
    print(report.table(["in flight", "with users op/s", "without op/s", "ratio"], rows))
    return 0


if __name__ == "__main__":
    sys.exit(main())
