"""The settings of the members that a scenario starts."""

import pytest

from trouped.scenario.clusters import member_environ
from trouped.scenario.plan import Load, Scenario, Step


@pytest.mark.parametrize(
    ("mebibytes", "flags", "target", "replicas", "gateways"),
    [
        (512, (), "gateway-0", (), "1"),
        (768, (), "gateway-0", (), None),
        (768, (), "gateway-0", ("r1",), "1"),
        (0, (), "gateway-0", (), None),
        (512, ("--gateways=2",), "gateway-0", (), None),
        (512, (), "applier:gateway-1", (), None),
    ],
)
def test_members_that_share_little_memory_have_one_gateway(
    mebibytes, flags, target, replicas, gateways
):
    step = Step(1, 0.0, "drop", "m1", target)
    scenario = Scenario("name", "", 3, flags, Load(), (step,), replicas=replicas)

    assert member_environ(scenario, mebibytes << 20).get("ETCD_GATEWAYS") == gateways


@pytest.mark.parametrize(("target", "gateways"), [("gateway-0", None), ("applier", "1")])
def test_a_gateway_that_is_frozen_for_a_while_keeps_its_standby(target, gateways):
    scenario = Scenario("name", "", 3, (), Load(), (Step(1, 0.0, "freeze", "m1", target, 3.0),))

    assert member_environ(scenario, 512 << 20).get("ETCD_GATEWAYS") == gateways
