"""A gateway learns of deleted users, although it sees only some of the auth states."""

import base64
from itertools import count
from math import inf
from types import SimpleNamespace

import pytest

from tests.support.kv.auth_management import Managed
from tests.support.kv.driver import KINDS, driver_over, refusal
from trouped.api.auth.authenticator import Authenticator
from trouped.etcdpb import rpc_pb2 as pb
from trouped.kv.auth import deletions
from trouped.kv.auth.deletions import DELETIONS_ROW, Deletions
from trouped.kv.errors import AUTH_OLD_REVISION

SALTS = count()


def new_hash():
    return base64.b64encode(b"%d" % next(SALTS)).decode()


def create(name, **more):
    return [
        pb.AuthUserAddRequest(name=name, hashedPassword=new_hash(), **more),
        pb.AuthUserGrantRoleRequest(user=name, role="root"),
    ]


def replace(name, **more):
    return [pb.AuthUserDeleteRequest(name=name), *create(name, **more)]


def rotate(name):
    return [pb.AuthUserChangePasswordRequest(name=name, hashedPassword=new_hash())]


class Site:
    """A state machine with users, and a gateway that looks at it only when told to."""

    def __init__(self, driver):
        self.auth, self.store = Managed(driver), driver.store
        jwts = SimpleNamespace(find=lambda token, *_: ("anna", int(token), inf))
        self.guard = Authenticator(jwts, by_certificate=False)
        self.apply(*create("root"), *create("anna"), *create("cert", options={"no_password": True}))
        self.apply(pb.AuthEnableRequest())
        self.look()
        self.first_revision = self.auth.revision

    def apply(self, *requests):
        for request in requests:
            assert self.auth.ask(request, self.auth.as_("root")) is None

    def look(self, *, has_record=True):
        def rows(prefix):
            return self.store.auth_rows(prefix) if has_record or prefix != DELETIONS_ROW else {}

        self.guard.refresh(SimpleNamespace(auth=self.store.load().auth, auth_rows=rows))

    def deleted(self):
        names = ("root", "anna", "cert")
        return [name for name in names if self.guard.is_deleted((name, self.first_revision))]


@pytest.fixture(params=KINDS)
def site(request, tmp_path):
    return Site(driver_over(request.param, tmp_path))


@pytest.mark.parametrize(
    ("changes", "recorded", "inferred"),
    [
        ([pb.AuthUserDeleteRequest(name="cert")], ["cert"], ["cert"]),
        (replace("anna"), ["anna"], ["anna"]),
        (replace("anna")[:2], ["anna"], ["anna"]),
        ([*replace("anna"), *create("bert")], ["anna"], ["anna"]),
        (rotate("anna"), [], []),
        ([*rotate("anna"), *rotate("anna")], [], []),
        ([*rotate("anna"), *rotate("root"), *create("bert"), *create("carl")], [], []),
        ([*rotate("anna"), *(pb.AuthRoleAddRequest(name=name) for name in "abc")], [], []),
        # Two states alone cannot tell these from a replacement, and from no change.
        ([*rotate("anna"), *rotate("anna"), *rotate("anna")], [], ["anna"]),
        (replace("cert", options={"no_password": True}), ["cert"], []),
    ],
)
@pytest.mark.parametrize("has_record", [True, False])
def test_a_deletion_is_told_from_a_new_password(site, changes, recorded, inferred, has_record):
    site.apply(*changes)
    site.look(has_record=has_record)

    assert site.deleted() == (recorded if has_record else inferred)
    assert not site.guard.is_deleted(site.auth.as_("anna"))


def test_a_deletion_counts_while_authentication_is_disabled(site):
    site.apply(pb.AuthDisableRequest(), *replace("anna"))
    site.look()
    site.apply(pb.AuthEnableRequest())
    site.look(has_record=False)

    assert site.deleted() == ["anna"]


def test_a_record_that_an_older_release_has_left_as_it_was_is_not_trusted(site):
    outdated = site.store.auth_rows(DELETIONS_ROW)[DELETIONS_ROW]
    site.apply(*replace("anna"))
    site.store.save_auth(DELETIONS_ROW, outdated)
    site.apply(pb.AuthRoleAddRequest(name="r"))
    site.look()

    assert site.deleted() == ["anna"]


def test_a_deletion_that_has_left_the_bounded_record_is_inferred(site, monkeypatch):
    monkeypatch.setattr(deletions, "DELETIONS_MAX", 1)
    ended = []
    site.guard.end_deleted = lambda: ended.extend(site.deleted())
    site.apply(*replace("anna"), pb.AuthUserDeleteRequest(name="cert"))
    site.look()

    assert ended == ["anna", "cert"]
    assert len(Deletions.decode(site.store.auth_rows(DELETIONS_ROW)).revisions) == 1


def test_a_jwt_is_not_that_of_a_later_administrator_with_the_same_name(site):
    def check_root(revision):
        call = SimpleNamespace(identity=site.guard.identify({b"token": b"%d" % revision}))
        return refusal(site.guard.check_root, call, None)

    assert check_root(site.first_revision) is None
    site.apply(*replace("anna"))
    site.look()

    assert check_root(site.first_revision) == AUTH_OLD_REVISION
    assert check_root(site.auth.revision) is None
