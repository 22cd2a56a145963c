"""Whatever one device says, all others can still show the fleet, and their rules go on."""

import json

import msgspec
import pytest

from flockmq.features.rules.rule import shown_value
from flockmq.features.sites.gateway.mesh_view import summarise
from flockmq.features.sites.messages import decode_summary
from flockmq_agent.contract.local_topics import WORLD_TOPIC
from flockmq_agent.contract.payloads.problem import FOR_S_MAX, Problem
from flockmq_agent.core.problems.fleet_problems import fleet_problems
from flockmq_agent.core.problems.problem_list import ProblemList
from flockmq_agent.world.reducer import World
from flockmq_agent.world.summaries.current_values import current_values
from tests.agent.world.world_inputs import SITE, WALL_MS, clock, delivered, heartbeat, status

MOST = 2**53 - 1
RESULT = {
    "name": "m",
    "version": "1",
    "forecast": [],
    "tick_s": 1,
    "horizon_s": 0,
    "latency_ms": 1,
    "state_age_ms": 0,
}
ALERT = {"rule": "r", "device": "j-2", "name": "x", "state": "on", "id": "r-1", "by": "j-2"}
RESOURCES = {"cpu_percent": 1, "rss_mb": 1, "loop_lag_ms": 1, "temperature_c": None}
ABSURD = {
    "total": {f"count/j-{n}/x": {"replicas": {f"{k}": [MOST, 0] for k in range(1_024)}} for n in range(3)},
    "negative total": {f"count/j-{n}/x": {"replicas": {f"{k}": [0, MOST] for k in range(1_024)}} for n in range(3)},
    "result": {"inference/j-2/m": {**RESULT, "outputs": {"x": 10**400}}},
    "negative result": {"inference/j-2/m": {**RESULT, "outputs": {"x": -(2**63) - 1}}},
    "reading": {"sensor/j-2/s": {"x": 10**300}},
    "alert": {"alert/r/j-2/x": {**ALERT, "value": 10**25}},
    "problem": {"resources/j-2": {**RESOURCES, "problems": [{"kind": "k", "what": "w", "for_s": FOR_S_MAX}]}},
}  # fmt: skip


@pytest.mark.parametrize("case", ABSURD)
def test_absurd_number_of_one_device_ends_no_report(case):
    world, problems = World(SITE, "j-1"), ProblemList()
    world.apply_batch([status(), heartbeat()], 1)
    for topic, fields in ABSURD[case].items():
        payload = json.dumps({"at_ms": WALL_MS, **fields}).encode()
        world.apply(delivered("j-2", clock(), f"flock/v1/{SITE}/{topic}", payload), 1)
    snapshot = world.snapshot()

    ((_, report, _),) = current_values(snapshot, WORLD_TOPIC, 2)
    assert "j-2" in json.loads(report)["devices"]
    summary = summarise(snapshot, 2, WALL_MS, ProblemList())
    assert decode_summary(msgspec.json.encode(summary)) is not None
    for now_s in (1.0, 9.0):
        found = problems.update(fleet_problems(snapshot, 2), now_s)
        assert msgspec.json.decode(msgspec.json.encode(found), type=tuple[Problem, ...]) == found
    for result in snapshot.inferences.values():
        shown_value(result.message.outputs["x"])
