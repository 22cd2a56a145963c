"""A bug that one object triggers makes the map unusable, and nothing else."""

import asyncio
import json

import pytest

from flockmq.testing import LocalFleet
from flockmq_agent.core.config.device_config import load
from flockmq_agent.core.config.own_sensors import sensors_of_model
from flockmq_agent.core.parts.events import StopEvent
from flockmq_agent.world.floor import state
from flockmq_agent.world.floor.failures import FloorError
from flockmq_agent.world.floor.frame import FrameState
from flockmq_agent.world.floor.index import Patch
from flockmq_agent.world.floor.lost import LostObjects
from flockmq_agent.world.floor.observing import POSE_REPORT, Observing
from flockmq_agent.world.outcomes import Outcome
from tests.agent.fleet.stop_signal.robots import STOP, order
from tests.agent.inference.local.rig import Rig, fields
from tests.agent.world.floor.reports import FRAME, NOW_NS, layout, report, track, world_of
from tests.agent.world.world_inputs import S


def bug(*_):
    raise TypeError("planted")


def test_track_is_hashable_whatever_its_pose_carries():
    pose = report("r2", track("0-a", 1, 2), sensor=POSE_REPORT, fields={"battery": 80})
    world = world_of(pose)
    observer: Observing = world.floor_state.reports["r2", POSE_REPORT]
    assert len({*observer.observed_tracks(), *observer.observed_tracks()}) == 1


@pytest.mark.parametrize("ending", ["replaced", "expired"])
def test_map_is_unusable_until_the_report_that_failed_has_ended(monkeypatch, ending):
    world = world_of(report("a", track("1-a", 1, 2), ttl_ms=9_000))
    with monkeypatch.context() as patch:
        patch.setattr(Patch, "of_report", bug)
        assert world.apply(report("b", track("1-b", 3, 4)), NOW_NS) is Outcome.APPLIED
    world.apply(report("a", track("1-a", 1, 2), ttl_ms=9_000, at=1), NOW_NS)
    assert not world.snapshot().floors
    with pytest.raises(FloorError, match="planted"):
        world.floor(FRAME)
    if ending == "replaced":
        world.apply(report("b", at=1), NOW_NS)
    else:
        world.expire_until(NOW_NS + 3 * S)
    assert list(world.floor(FRAME).objects) == ["1-a"]


def test_map_that_has_failed_to_keep_a_lost_object_waits_for_its_observer(monkeypatch):
    world = world_of()
    world.floor_state.remember_lost((), NOW_NS)
    world.apply(report("a", track("1-a", 1, 2)), NOW_NS)
    with monkeypatch.context() as patch:
        patch.setattr(LostObjects, "on_silence", bug)
        world.expire_until(NOW_NS + 3 * S)
    with pytest.raises(FloorError):
        world.floor(FRAME)
    world.apply(report("a", at=1, published_ns=NOW_NS + 4 * S), NOW_NS + 4 * S)
    assert not world.floor(FRAME).objects


@pytest.mark.virtual_time
@pytest.mark.parametrize("where", [(state, "_stand_in"), (FrameState, "inputs")])
async def test_status_operations_and_stop_work_while_the_map_is_unusable(monkeypatch, where):
    def bugs(device):
        return [each["why"] for each in device.report()["problems"] if each["kind"] == "part"]

    async with LocalFleet() as fleet:
        a, b = [await fleet.add_device({"device": name}) for name in "ab"]
        with monkeypatch.context() as patch:
            patch.setattr(*where, bug)
            rock = json.dumps({"kind": "rock", "x_m": 1, "y_m": 0})
            await a.publish("local/flockmq/obstacle/rock/report", rock)
            await asyncio.sleep(15)
            assert "the map is unusable" in bugs(a)[0]
            assert "the map is unusable" in str(b.world.resources("a").problems)
            assert b.report()["peers"] == {"a": True}
            await a.add_to_set("tasks", "dig")
            await order(b, STOP)
            assert b.world.snapshot().sets == {"tasks": {"dig"}}
            assert a.world.snapshot().settings["flockmq-stop"]
        await a.publish("local/flockmq/obstacle/rock/report", rock.replace("1", "2"))
        await asyncio.sleep(1)
        assert [each.x_m for each in a.world.snapshot().objects.values()] == [2]


@pytest.mark.virtual_time
async def test_robot_whose_model_may_read_the_map_is_stopped_while_that_is_unusable(monkeypatch):
    command = {"topic": "speed", "fallback": 0}
    model = {"name": "m", "inputs": {"x": "set/tasks/size"}}
    sensors = sensors_of_model(load({"device": "pi", "model": model, "command": [command]}))
    async with Rig(fields("set/tasks/size"), sensors=sensors) as rig:
        with monkeypatch.context() as patch:
            patch.setattr(state.FloorState, "_by_frame", bug)
            rig.deliver(layout())
            await asyncio.sleep(1)
            assert rig.emitted(StopEvent)[-1].why == "the map is unusable because of a bug"
        await asyncio.sleep(1)
        assert not rig.emitted(StopEvent)[-1].why
