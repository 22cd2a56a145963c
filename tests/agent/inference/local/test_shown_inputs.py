"""The topic with the inputs of the running model."""

import asyncio
import json
import time
from types import SimpleNamespace

import numpy as np
import pytest

from flockmq_agent.core.interfaces.sensor import Observation
from flockmq_agent.core.parts.events import StopEvent
from flockmq_agent.inference.local import field_inputs
from flockmq_agent.inference.local.input_columns import column_names
from flockmq_agent.inference.local.shown_inputs import ShownInputs
from tests.agent.inference.local.rig import PATH, Features, Rig, fields, model, settle

NEAREST = {"nearest": 2, "of": ["x", "fields.load"]}
ZONE = "floor/map/zones.dock.person.count"


def shown(source, values):
    """Return what is published of the input `x`."""
    sent, parts = [], field_inputs.make("pi", {"inputs": {"x": source}}).sources_of("x")
    node = SimpleNamespace(
        publish_nowait=lambda _, payload: sent.append(json.loads(payload)),
        demand=SimpleNamespace(has_subscribers=lambda _: True),
    )
    topic = ShownInputs(node, "m", lambda _, size: column_names(parts, size))
    topic.begin_run({"x": values}, (), None)
    topic.end_run("1")
    return sent[0]["inputs"]["x"]


@pytest.mark.parametrize(
    ("source", "values", "columns", "rows"),
    [
        (PATH, [0.1], [PATH], [[0.1]]),
        (PATH, ["open"], [PATH], [["open"]]),
        (PATH, [np.nan, 2], [f"{PATH}[0]", f"{PATH}[1]"], [[None, 2]]),
        ([ZONE, {"value": 3}], [1.0, 3.0], [ZONE, "value"], [[1, 3]]),
        (NEAREST, np.float32([[1, 2, 3, 4]]), ["x", "fields.load"], [[1, 2], [3, 4]]),
        ([PATH, NEAREST | {"nearest": 1}], [1, 2, 3], [PATH, "nearest[0].x", "nearest[0].fields.load"], [[1, 2, 3]]),
        ({"last": 2, "of": PATH}, np.ones((1, 2, 1)), [PATH], [[1], [1]]),
        ([PATH, ZONE], [1, 2, 3], None, [[1, 2, 3]]),
        ({"grid": [2, 2], "cell_m": 1}, np.eye(2).reshape(1, 2, 2, 1), None, [[1, 0], [0, 1]]),
        ({"grid": [64, 64], "cell_m": 1}, np.eye(64), None, None),
        ({"camera": 0}, np.zeros((1, 2, 2, 3), np.uint8), None, None),
    ],
)  # fmt: skip
def test_input_is_shown_by_column(source, values, columns, rows):
    table = shown(source, values)
    assert (table.get("columns"), table.get("rows")) == (columns, rows)


@pytest.mark.virtual_time
async def test_each_run_is_shown_only_while_something_subscribes():
    async with Rig(fields()) as rig:
        await rig.send(1)
        assert ["inputs" in each for each in rig.published] == [False]

        rig.node.demand.has_subscribers = lambda topic: topic == "local/flockmq/inputs"
        for value in (2, "wet"):
            rig.deliver(rig.reading(value))
            await settle()

    _, inputs, _, failure = rig.published
    x = {"shape": [1, 1], "columns": [PATH], "rows": [[2]]}
    assert inputs == {"model": "m", "version": "1", "inputs": {"x": x}}
    assert PATH in failure["problem"]


@pytest.mark.virtual_time
async def test_features_in_python_are_shown_without_columns():
    async with Rig(Features(), model((1, 2))) as rig:
        rig.node.demand.has_subscribers = lambda _: True
        rig.own.inputs.observe(Observation(time.monotonic_ns(), 7))
        await settle()

    assert rig.published[0]["inputs"] == {"input": {"shape": [1, 2], "rows": [[7, 0]]}}


@pytest.mark.virtual_time
async def test_run_without_a_result_has_its_inputs_and_its_problem_in_one_message():
    async with Rig(requires=("pi/cliff",)) as rig:
        rig.node.demand.has_subscribers = lambda _: True
        rig.deliver(rig.reading(2))
        await settle()

    (message,) = rig.published
    assert (message["inputs"]["x"]["rows"], "pi/cliff" in message["problem"]) == ([[2]], True)


@pytest.mark.virtual_time
async def test_run_during_a_stop_keeps_its_inputs_although_a_reading_is_refused_meanwhile():
    async with Rig() as rig:
        rig.node.demand.has_subscribers = lambda _: True
        rig.worker.takes_s = 1
        rig.own.requirements.hear_stop(StopEvent("operator", "lunch"))
        rig.deliver(rig.reading(2))
        await settle()
        rig.own.readings.refuse("it is wet")
        await asyncio.sleep(2)

    refusal, run = rig.published
    assert refusal == {"model": "m", "version": "1", "problem": "it is wet"}
    assert (run["inputs"]["x"]["rows"], run["problem"]) == ([[2]], "lunch")
