"""An exception in one step of a turn is a problem of the device, and breaks off nothing else."""

import pytest

from flockmq.testing import LocalFleet, until

pytestmark = pytest.mark.virtual_time


def fail_once(owner, name):
    def fail(*_):
        delattr(owner, name)
        raise RuntimeError("as the test says")

    setattr(owner, name, fail)


@pytest.mark.parametrize(
    ("part", "method", "step"),
    [
        ("_mesh", "finish_bundles", "finishing bundles"),
        ("_mesh", "handle_timer", "timers of the mesh"),
        ("_mesh", "receive", "receiving from neighbours"),
        ("links", "send_frames", "sending to neighbours"),
        ("_publisher", "deliver", "routing messages"),
        ("clients", "take_changes", "storing a turn"),
        ("clients", "flush", "writing to clients"),
    ],
)
async def test_messages_flow_after_a_step_has_failed(part, method, step):
    async with LocalFleet("a", "b") as fleet:
        node = fleet["b"]
        fail_once(getattr(node, part), method)
        await fleet["a"].publish("first", "1", qos=1, retain=True)
        await until(lambda: node.statistics().defects, "the defect")
        await node.publish("second", "2", qos=1, retain=True)
        await until(lambda: node.retained_value("first") == b"1", "the value of a")
        await until(lambda: fleet["a"].retained_value("second") == b"2", "the value of b")
        assert node.statistics().defects == {f"b {step}": "RuntimeError: as the test says"}


async def test_subscribers_get_a_message_although_a_watcher_fails():
    async with LocalFleet("a", "b") as fleet:
        fleet["b"].watch_events(lambda _: 1 / 0)
        messages = fleet["b"].messages("t")
        await fleet["a"].publish("t", "1", qos=1)
        assert (await anext(messages)).payload == b"1"
        assert "b watching events" in fleet["b"].statistics().defects
