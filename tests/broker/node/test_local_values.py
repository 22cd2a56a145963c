"""Values that are retained below `local/` at QoS 1 or 2 survive a restart, and stay on their device."""

import asyncio
from types import SimpleNamespace

import pytest

from flockmq.testing import LocalFleet
from flockmq_broker.base.runtime import wall_clock
from flockmq_broker.mesh.wire.expiry import with_expiry
from flockmq_broker.mqtt import packets, properties
from flockmq_broker.mqtt.limits import MESSAGE_BYTES_MAX
from tests.broker.server.clients.client5 import client5, publish5
from tests.broker.server.clients.harness import client

pytestmark = pytest.mark.virtual_time


async def after_a_kill(fleet):
    await fleet.kill("a")
    await fleet.restart("a")
    await asyncio.sleep(1)
    return values_at(fleet["a"])


def values_at(node):
    return {topic: payload for topic, payload, _ in node.ingress.retained_matching("local/#")}


@pytest.mark.parametrize(("qos", "answer"), [(1, packets.PUBACK), (2, packets.PUBREC)])
async def test_acknowledged_value_survives_with_its_properties(qos, answer):
    values = [(properties.CONTENT_TYPE, "text/plain")]
    async with LocalFleet("a", "b") as fleet:
        async with client5(SimpleNamespace(broker=fleet["a"])) as five:
            five.send(
                publish5("local/note", b"kept", qos, packet_id=1, retained=True, values=values)
            )
            await five.expect(answer)
            assert await after_a_kill(fleet) == {"local/note": b"kept"}
        assert await after_a_kill(fleet) == {"local/note": b"kept"}
        assert values_at(fleet["b"]) == {}
        async with client5(SimpleNamespace(broker=fleet["a"])) as five:
            await five.subscribe(("local/note", 0))
            assert b"text/plain" in await five.expect(packets.PUBLISH)


@pytest.mark.parametrize(
    ("size", "qos", "is_kept"),
    [(1, 1, True), (MESSAGE_BYTES_MAX, 1, True), (1, 0, False), (0, 0, False), (0, 1, False)],
)
async def test_replaced_or_deleted_value_does_not_return(size, qos, is_kept):
    async with LocalFleet("a") as fleet:
        await fleet["a"].publish("local/note", "old", qos=1, retain=True)
        await after_a_kill(fleet)
        await fleet["a"].publish("local/note", b"x" * size, qos=qos, retain=True)
        await asyncio.sleep(0.2)
        assert await after_a_kill(fleet) == ({"local/note": b"x" * size} if is_kept else {})


async def test_request_to_the_device_is_not_stored():
    async with LocalFleet("a") as fleet:
        await fleet["a"].publish("local/flockmq/release", "now", qos=1, retain=True)
        assert await after_a_kill(fleet) == {}


async def test_will_replaces_the_stored_value_of_a_client_that_does_not_return():
    will = "local/lidar", b"offline", 1, True
    async with (
        LocalFleet("a") as fleet,
        client(SimpleNamespace(broker=fleet["a"]), will=will) as lidar,
    ):
        lidar.send(packets.publish_frame(3, packets.string_field("local/lidar"), b"online", 1))
        await lidar.expect(packets.PUBACK)
        await after_a_kill(fleet)
        await asyncio.sleep(120)
        assert values_at(fleet["a"]) == {"local/lidar": b"offline"}


@pytest.mark.slow_cases
@pytest.mark.parametrize("step_ms", [0, 86_400_000, -86_400_000])
async def test_value_expires_on_time_and_leaves_the_disk(monkeypatch, step_ms):
    async with LocalFleet("a") as fleet:
        fleet["a"].publish_nowait("local/t", b"1", qos=1, retained=True, properties=with_expiry(30))
        monkeypatch.setattr(wall_clock, "wall_ms", lambda was=wall_clock.wall_ms: was() + step_ms)
        await asyncio.sleep(25)
        assert await after_a_kill(fleet) == {"local/t": b"1"}
        await asyncio.sleep(6)
        assert values_at(fleet["a"]) == {}
        await asyncio.sleep(6)
        await after_a_kill(fleet)
        assert not fleet["a"].stored_values.restored("retained ")
