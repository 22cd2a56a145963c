"""The status names retained values that all devices agree on, but that may be wrong."""

import asyncio
import time

import pytest

from flockmq.testing import LocalFleet
from flockmq_agent.contract.payloads.problem import BAD, NOTE
from flockmq_agent.core.problems.retained_problems import DELETION_NAMED_S, RetainedProblems
from flockmq_agent.world.floor.targets import DISMISSALS
from sim.network import Network

YEAR_MS = 365 * 86_400_000


def named(device):
    return [each["what"] for each in device.report()["problems"] if each["kind"] == "values"]


def problems_of(network, name, problems, now_s=0.0):
    found = problems.findings(network.devices[name].running.statistics(), now_s)
    return [each.what for each in found]


def test_topic_is_named_while_its_stamp_is_in_the_future():
    network, problems = Network("ab", [("a", "b")]), RetainedProblems()
    network.run(3_000)
    assert problems_of(network, "a", problems) == []
    network.set_wall_clock("b", skew_ms=YEAR_MS, synchronised=True)
    for topic in ("mode", "job", "flock/v1/home/status/b"):
        network.publish("b", topic, b"old", qos=1, retained=True)
    network.run(2_000)
    assert problems_of(network, "b", RetainedProblems()) == []
    network.set_wall_clock("b", skew_ms=0, synchronised=True)
    network.publish("a", "mode", b"new", qos=1, retained=True)
    network.publish("a", "job", b"", qos=1, retained=True)
    network.publish("a", "other", b"new", qos=1, retained=True)
    network.run(2_000)
    both = ["an older write can replace a newer one on job, mode"]
    assert problems_of(network, "a", problems) == both
    assert problems_of(network, "b", RetainedProblems()) == both
    assert problems_of(network, "a", problems, DELETION_NAMED_S) == [
        "an older write can replace a newer one on mode"
    ]
    network.set_wall_clock("a", skew_ms=YEAR_MS, synchronised=True)
    network.run(2_000)
    assert problems_of(network, "a", RetainedProblems()) == []


def written_ahead(topic):
    """Return two devices with right clocks, of which one has written a topic while its clock was an hour ahead."""
    network = Network("ab", [("a", "b")])
    network.run(3_000)
    network.set_wall_clock("b", skew_ms=3_600_000, synchronised=True)
    network.publish("b", topic, b"old", qos=1, retained=True)
    network.run(2_000)
    network.set_wall_clock("b", skew_ms=0, synchronised=True)
    network.run(2_000)
    return network


def findings_of(network):
    return list(RetainedProblems().findings(network.devices["a"].running.statistics(), 0.0))


@pytest.mark.parametrize("topic", ["landmark/1-7", f"table/{DISMISSALS}/1-7"])
def test_map_gets_a_note_that_does_not_ask_for_other_topics(topic):
    (finding,) = findings_of(written_ahead(f"flock/v1/home/{topic}"))
    assert (finding.level, finding.what) == (
        NOTE,
        "the map can be out of date after a network split",
    )
    assert "topics" not in finding.do


def test_lesson_is_no_problem_since_only_its_device_writes_it():
    assert findings_of(written_ahead("flock/v1/home/lesson/b/cat")) == []


def test_record_of_a_program_is_still_a_problem():
    (finding,) = findings_of(written_ahead("flock/v1/home/table/jobs/1"))
    assert finding.level == BAD


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_status_of_a_device_names_a_stamp_from_the_future(monkeypatch):
    async with LocalFleet() as fleet:
        press, time_ns = await fleet.add_device({"device": "press"}), time.time_ns
        await fleet.add("office")
        with monkeypatch.context() as patch:
            patch.setattr(time, "time_ns", lambda: time_ns() + YEAR_MS * 1_000_000)
            await asyncio.sleep(2)
            await press.publish("orders/mode", "run", retain=True)
            assert named(press) == []
        await asyncio.sleep(7)
        assert named(press) == ["an older write can replace a newer one on orders/mode"]
