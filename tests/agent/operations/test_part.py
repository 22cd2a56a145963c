"""What all operations share: retries, refusals, repeated ids, and the name under which a program acts."""

import asyncio
import json
from types import SimpleNamespace

import pytest

from flockmq_agent.contract.limits import OPERATION_S
from flockmq_agent.core.parts.events import CountEvent
from flockmq_agent.operations.refusals import REFUSALS_MAX
from flockmq_agent.world.kinds.registry import KINDS, MERGED_KINDS, message_for
from flockmq_broker.api.errors import Refused
from flockmq_broker.topics.device_topics import is_answer_topic, is_operation
from tests.agent.operations.one_device import OneDevice

pytestmark = pytest.mark.virtual_time

REPORT = "obstacle", "r", "report", {"kind": "rock", "x": 1, "y": 2}


@pytest.mark.parametrize("name", KINDS)
async def test_kind_has_its_writer_and_the_broker_knows_its_topics(name):
    writer = OneDevice().part.writers[name]
    for verb in KINDS[name].operations:
        assert is_operation(f"local/flockmq/{name}/a/{verb}")
        assert hasattr(writer, verb) or "apply" in vars(type(writer))
    assert is_answer_topic(f"local/flockmq/{name}/a") == (name in MERGED_KINDS)


async def test_operation_waits_for_the_stored_state_and_returns_after_its_commit():
    device = OneDevice()
    device.node.has_restored = False
    with pytest.raises(Refused, match="loading its state"):
        device.on_message(*message_for(*REPORT))
    await device.do(*REPORT)
    assert (len(device.published), device.commits) == (1, 2)


async def test_operation_is_tried_again_for_a_while_if_the_mesh_is_full():
    device = OneDevice()
    device.is_full = True
    with pytest.raises(Refused):
        await asyncio.wait_for(device.do(*REPORT), OPERATION_S + 1)
    asyncio.get_running_loop().call_later(OPERATION_S - 1, setattr, device, "is_full", False)
    await device.do(*REPORT)
    assert len(device.published) == 1


@pytest.mark.parametrize(("is_secured", "by"), [(False, "a"), (True, "laptop")])
async def test_caller_acts_under_its_name_only_if_that_is_proven(is_secured, by):
    device = OneDevice(is_secured=is_secured)

    def call(topic, payload):
        text = json.dumps([topic, payload.decode()])
        return device.on_call(SimpleNamespace(sender="laptop", payload=text))

    assert (await call(*message_for(*REPORT)), device.newest.reported_by) == ({}, by)
    reason, _ = (await call("local/flockmq/nothing", b""))["refused"]
    assert "is not a valid operation" in reason


async def test_latest_refusals_are_problems_and_a_flood_is_not_logged(caplog):
    device = OneDevice()
    topics = [f"local/flockmq/count/n{number}/add" for number in range(REFUSALS_MAX + 1)]
    for topic in (*topics[:-1], topics[0], topics[-1]):
        device.hear_refusal(topic)
    assert list(device.problems) == [*topics[2:-1], topics[0], topics[-1]]
    assert device.problems[topics[-1]].times == REFUSALS_MAX + 2
    assert len(caplog.records) == REFUSALS_MAX


async def test_problem_names_only_the_beginning_of_a_long_topic():
    device, topic = OneDevice(), "local/flockmq/" + "x" * 5_000
    device.hear_refusal(topic)
    assert list(device.problems) == [topic[:100]]


async def test_addition_and_correction_reach_the_counters():
    device = OneDevice()
    for _ in range(2):
        await device.do("count", "rocks", "add", 2)
    assert device.world.snapshot().counts == {"rocks": 4}
    await device.do("count", "rocks", "set", 9)
    assert device.world.snapshot().counts == {"rocks": 9}
    assert device.events == [CountEvent([("rocks", 2)], is_published=True)] * 2


@pytest.mark.parametrize("per_start", [1, 2, 20])
async def test_oldest_id_is_forgotten_first_whatever_the_restarts(monkeypatch, per_start):
    monkeypatch.setattr("flockmq_agent.operations.applied_ids.OPERATION_IDS_MAX", 3)
    device, applied = OneDevice(), []
    for number, key in enumerate([1, 2, 3, 4, 5, 6, 4, 5, 6, 3, 5, 6, 4, 5, 3, 4, 6]):
        if number % per_start == 0:
            device = OneDevice(device.disk)
        await device.do("count", "rocks", "add", {"amount": key, "id": key})
        applied += [device.events.pop().counts[0][1]] if device.events else []
    assert applied == [1, 2, 3, 4, 5, 6, 3, 4, 5, 6]
    assert len(device.disk.restored("operation ")) == 3


async def test_stored_id_keeps_its_format():
    device = OneDevice({"operation 608e8b60663277c28538": bytes(7) + b"\x01"})
    await device.do("count", "rocks", "add", {"amount": 1, "id": "first"})
    assert not device.published
