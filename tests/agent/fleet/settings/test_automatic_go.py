"""The `go` that a program sends by itself lifts no stop."""

import pytest

from flockmq.models.publishing.node_access import NodeAccess
from flockmq_agent.fleet.settings import publishing
from flockmq_agent.fleet.stop_signal.keeper import PermitKeeper
from flockmq_broker.base.runtime.wall_clock import wall_ms
from flockmq_broker.security.identity.member import DAY_MS, Role
from tests.agent.core.signed_documents.devices import running
from tests.agent.fleet.stop_signal.robots import GO, STOP, order
from tests.broker.security.identity.fleet import FleetIdentities


@pytest.mark.slow
@pytest.mark.parametrize("is_first", [True, False], ids=["first order", "later order"])
async def test_stop_that_the_same_identity_sends_meanwhile_stays(tmp_path, monkeypatch, is_first):
    fleet = FleetIdentities(tmp_path, now_ms=wall_ms() - DAY_MS)
    desk = fleet.join("desk", Role.OPERATOR)
    async with running(fleet, "r1") as device:
        if not is_first:
            await order(device, GO, desk)
        publish = publishing._publish

        async def stop_and_publish(*arguments):
            monkeypatch.undo()
            await order(device, STOP, desk)
            return await publish(*arguments)

        monkeypatch.setattr(publishing, "_publish", stop_and_publish)
        await publishing.publish_go_unless_stopped(
            NodeAccess(device.node, desk, device._parts.current)
        )
        await device.node.delivered()
        assert device._parts.require(PermitKeeper).permit.was_stopped
