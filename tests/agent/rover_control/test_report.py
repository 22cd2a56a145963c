"""What an agent is written with: its report, its result and its class."""

import json
import re

import numpy as np
import pytest

from flockmq.testing import LocalFleet
from rover_control import Agent, Report, Result
from rover_control.agent import check, report_pose, sense_methods
from rover_control.errors import UsageError


def payloads(report):
    return [json.loads(message.payload) for message in report.messages]


@pytest.mark.virtual_time
async def test_device_carries_out_each_operation():
    report = Report("flock/v1/home/sensor/a")
    for name in np.int64(7), "gone":
        report.obstacle(name, kind="rock", x_m=np.float32(3), y_m=np.array(1), shared=True)
    report.remove_obstacle("gone")
    report.set_count("loads", np.int64(10))
    for _ in range(2):
        report.add_to_count("loads")
        report.add_to_count("loads", 5, id=np.int64(1))
    for element in '"quoted', 7, "done":
        report.add_to_set("tasks", element)
    report.remove_from_set("tasks", "done")
    for key in 1, 2:
        report.put_record("holes", key, key=key, depths_m=np.ones(2))
    report.remove_record("holes", 2)
    report.reading("battery", name="main", percent=80)
    report.publish("door", "open", retain=True)
    async with LocalFleet() as fleet:
        device = await fleet.add_device({"device": "a"})
        for message in report.messages:
            await device.publish(message.topic, message.payload, qos=1, retain=message.retain)

        async def value(topic):
            async with device.messages(topic) as messages:
                return (await anext(messages)).payload

        assert [await value("door"), await value("local/flockmq/count/loads")] == [b"open", b"17"]
        assert json.loads(await value("local/flockmq/set/tasks")) == ['"quoted', "7"]
        assert device.records("holes") == {"1": {"key": 1, "depths_m": [1, 1]}}
        assert [each["id"] for each in json.loads(await value("local/flockmq/obstacles"))] == ["7"]


def test_only_changes_of_state_and_retained_values_are_lasting():
    report = Report("readings")
    report.reading("battery", percent=80)
    report.scan("lidar", iter([{"kind": "tree", "x": 1, "y": 2}]), frame="self")
    report.publish("horn", {"on": True})
    assert payloads(report)[1:] == [
        {"objects": [{"kind": "tree", "x": 1, "y": 2}], "frame": "self"},
        {"on": True},
    ]
    report.publish("local/flockmq/scan/lidar", [])
    report.publish("local/flockmq/release")
    report.publish("readings/battery", {"percent": 80}, retain=True)
    report.publish("local/flockmq/table/holes/clear")
    report.publish("door", b"\0", retain=True)
    report.add_to_count("loads")
    assert [message.is_momentary for message in report.messages] == [True] * 6 + [False] * 3


@pytest.mark.parametrize(
    ("mistake", "words"),
    [
        (lambda report: report.obstacle("#1", kind="rock"), "without + and #"),
        (lambda report: report.reading("seen", names={"a"}), "cannot hold {'a'}"),
        (lambda _: Result({"outputs": {"speed": [1]}}).outputs["sped"], "use one of ['speed']"),
        (lambda _: Result({}).rows["rocks"], "an input with `nearest`"),
    ],
)
def test_mistake_comes_with_its_fix(mistake, words):
    with pytest.raises(UsageError, match=re.escape(words)):
        mistake(Report("readings"))


def test_outputs_lose_their_leading_dimensions_of_one():
    outputs = {"speed": [[0.5]], "command": [[1, 2]], "column": [[1], [2]], "label": ["ok"]}
    squeezed = {"speed": 0.5, "command": [1, 2], "column": [[1], [2]], "label": "ok"}
    result = Result({"outputs": outputs})
    assert (result.outputs, result.message["outputs"]) == (squeezed, outputs)


class Rover:
    def pose(self):
        return {"x_m": 1}


def test_pose_has_the_claim_and_is_optional():
    agent, report = Agent(Rover()), Report("readings")
    for agent.claim in None, "s1":
        report_pose(agent, report, "odometry")
    report_pose(Agent(object()), report, "odometry")
    assert payloads(report) == [{"x_m": 1}, {"x_m": 1, "claim": "s1"}]
    assert report.messages[0].topic == "readings/odometry"


def test_sensing_methods_are_found_by_their_names():
    members = {"sense": print, "sense_lidar": print, "sense_range_m": 3, "sensible": print}
    assert [*sense_methods(type("Mower", (Agent,), members)(None))] == ["sense", "sense_lidar"]
    assert sense_methods(Agent(None)) == {}


async def coroutine(_self, _report):
    pass


@pytest.mark.parametrize(
    ("members", "words"),
    [
        ({"sense": coroutine}, "`def sense(self, report):`"),
        ({"act": lambda _self, _result: None}, "`def act(self, result, report):`"),
        ({"__init__": lambda *_: None}, "super().__init__(rover)"),
        ({"step_s": 100}, "at most 1"),
        ({"step_s": 0.5, "timeout_s": 0.5}, "below timeout_s"),
    ],
)
def test_class_that_cannot_work_is_refused(members, words):
    with pytest.raises(UsageError, match=re.escape(words)):
        check(type("Mower", (Agent,), members)(None))
