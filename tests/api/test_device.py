"""`flockmq.Device` in a program: what it has in common with a node, and changes of the world."""

import asyncio
import time

import pytest

import flockmq
from flockmq.cli.connection.connect import Target, first_payload
from flockmq.testing import LocalFleet
from tests.support.waiting import DEADLINE_S


class Gate:
    """Opens once, sees a car, and then sees none."""

    ttl_ms = 60_000

    async def observations(self):
        car = flockmq.Sighting("car-1", "car", "", 2.0)
        yield flockmq.Observation(time.monotonic_ns(), {"open": True}, (car,), name="gate")
        yield flockmq.Observation(time.monotonic_ns(), None, ())
        await asyncio.Event().wait()


def settings(tmp_path, **tables):
    return {"device": "lot-1", "site": "town", "state": tmp_path, "broker": {"port": 0}, **tables}


async def first(stream, **wanted):
    """Return the first change of a stream with these fields."""
    async with asyncio.timeout(DEADLINE_S):
        async for change in stream:
            if all(getattr(change, name) == value for name, value in wanted.items()):
                return change
    raise AssertionError(f"the stream has ended without {wanted}")


async def test_device_publishes_and_reads_messages(tmp_path):
    async with flockmq.Device(settings(tmp_path)) as device:
        await device.publish("home/lamp", {"on": True}, qos=1, retain=True)
        messages = device.messages("home/#")
        message = await anext(messages)
        assert (message.json(), message.retained, message.retain) == ({"on": True}, True, True)
    assert [each async for each in messages] == []


async def test_changes_begin_with_what_is_known(tmp_path):
    async with flockmq.Device(settings(tmp_path), sensor=Gate()) as device:
        changes = device.changes("reading", "obstacle")
        gate = await first(changes, kind="reading")
        assert gate == ("reading", ("lot-1", "gate"), {"open": True})
        assert device.readings["lot-1", "gate"]["open"]
        late = device.changes("reading")
        assert await first(late) == gate
        await device.publish("flock/v1/town/sensor/lot-1/gate", {"open": False})
        assert (await first(late)).value == {"open": False}
        waiting = asyncio.create_task(anext(late, None))
        await asyncio.sleep(0)
    assert await waiting is None


async def test_changes_end_with_their_block(tmp_path):
    async with flockmq.Device(settings(tmp_path), sensor=Gate()) as device:
        async with device.changes("reading") as changes:
            await first(changes)
        await device.publish("flock/v1/town/sensor/lot-1/gate", {"open": False})
        assert [each async for each in changes] == []


async def test_readings_print_as_dictionaries(tmp_path):
    async with flockmq.Device(settings(tmp_path), sensor=Gate()) as device:
        await first(device.changes("reading"))
        assert repr(device.readings) == "{('lot-1', 'gate'): {'open': True}}"


async def test_device_serves_mqtt_on_its_port(tmp_path):
    async with flockmq.Device(settings(tmp_path)) as device:
        await device.publish("home/lamp", "on", retain=True)
        lamp = await first_payload(Target("127.0.0.1", device.port), ["home/lamp"], DEADLINE_S)
        assert lamp == b"on"


@pytest.mark.slow
async def test_script_calls_a_service_of_a_node():
    def script(port):
        with flockmq.connect(f"127.0.0.1:{port}", timeout=DEADLINE_S) as fleet:
            return fleet.call("kitchen", "add", [2, 3], timeout=DEADLINE_S)

    async with flockmq.Node("kitchen", port=0, site="town") as node:
        flockmq.Calls(node).serve("add", lambda request: sum(request.json()))
        assert await asyncio.to_thread(script, node.port) == 5


async def test_obstacle_that_has_gone_is_a_change(tmp_path):
    async with flockmq.Device(settings(tmp_path)) as device:
        changes = device.changes("obstacle")
        topic = "flock/v1/town/obstacle/lot-1/car-1"
        event = {"kind": "car", "approach": "", "distance_m": 2.0, "ttl_ms": 60_000, "at_ms": 1}
        await device.publish(topic, event | {"state": "present", "version": 1})
        assert (await first(changes)).value.kind == "car"
        await device.publish(topic, event | {"state": "gone", "version": 2})
        assert await first(changes) == ("obstacle", ("lot-1", "car-1"), None)


async def test_wrong_arguments_are_explained(tmp_path):
    with pytest.raises(flockmq.ConfigError, match=r"the configuration: .*prot"):
        flockmq.Device(settings(tmp_path, broker={"prot": 0}))
    with pytest.raises(flockmq.ConfigError, match="sensor="):
        flockmq.Device(
            settings(tmp_path, sensor={"factory": "flockmq.examples.robot:make"}), sensor=Gate()
        )

    async with flockmq.Device(settings(tmp_path)) as device:
        with pytest.raises(ValueError, match="choose from reading, obstacle"):
            device.changes("readings")


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_device_keeps_its_place_in_a_work_queue_over_a_kill():
    async with LocalFleet("desk") as fleet:
        device = await fleet.add_device({"device": "lot-1"})
        await device.linked("desk")
        device.messages("$share/g/jobs", session="worker").close()
        await asyncio.sleep(65)
        await fleet["desk"].publish("jobs", "paint", qos=1)
        await fleet.agreed()
        await fleet.restart("lot-1")
        jobs = fleet.device("lot-1").messages("$share/g/jobs", session="worker")
        assert (await asyncio.wait_for(anext(jobs), 10)).payload == b"paint"
