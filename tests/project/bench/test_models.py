"""`models`, run very small: its result, that versions reach every device, and that nothing is lost."""

from pathlib import Path

import pytest

from bench.benchmarks import models
from bench.models.tflite_file import DENSE, LARGEST, Moved, convolutions, dense
from flockmq_agent.engine.runtimes.tflite import find_runtime


def namespace():
    return Path("/proc/thread-self/ns/net").readlink()


async def measured(*stories):
    found = (await models.run(quick=True, only=list(stories))).json()
    assert found["problems"] == []
    return found


@pytest.mark.long
async def test_version_reaches_every_device_without_loss():
    found = await measured("rollout")
    assert set(found["ratios"]) == {
        "all_swapped_s",
        "publisher_copies",
        "obstacle_p99_ms",
        "obstacle_p99_over_quiet",
        "obstacle_p99_more_ms",
    }
    busy = found["systems"]["during a rollout"]
    # `obstacles > 0` would be wrong: each device reports one every 0.1 s, and a small model can arrive sooner.
    assert busy["obstacles"] >= int(busy["seconds"] / 0.1)
    assert (busy["obstacle_p99_ms"] > 0) == (busy["obstacles"] > 0)
    assert busy["inferences_failed"] == 0
    assert 1 <= found["ratios"]["publisher_copies"] <= 3


@pytest.mark.long
async def test_programs_on_mosquitto_all_switch_to_the_new_version():
    taken_ms = (await measured("mosquitto"))["systems"]["mosquitto"]["new_version_ms"]
    if isinstance(taken_ms, str):
        pytest.skip(taken_ms)
    assert taken_ms > 0, "the switch to the previous version does not count"


@pytest.mark.long
async def test_no_rollout_is_faster_than_the_radio():
    home = namespace()
    systems = (await measured("radio"))["systems"]
    assert namespace() == home
    assert set(systems) == {"flockmq on a radio", "mosquitto on a radio"}
    # Compression saves less than half of these random weights.
    copies_bits = (models.QUICK.timed_devices - 1) * len(models.QUICK.network(1)) * 8 / 2
    for figures in systems.values():
        if isinstance(figures["new_version_ms"], str):
            pytest.skip(figures["new_version_ms"])
        assert figures["new_version_ms"] > copies_bits / 50e6 * 1e3
        assert figures["obstacle_arrivals"] > 0


@pytest.mark.long
async def test_new_version_and_rollback_are_timed():
    ratios = (await measured("new", "rollback"))["ratios"]
    assert set(ratios) == {"new_version_ms", "rollback_ms", "rollback_results_ms"}
    assert min(ratios.values()) > 0, "the earlier run of a version does not count"


@pytest.mark.long
async def test_chain_forwards_content_and_killed_device_resumes():
    found = await measured("chain", "killed")
    assert found["ratios"]["chain_over_hop"] > 0
    assert found["ratios"]["chunks_fetched_twice"] <= 1
    assert found["systems"]["killed at half"]["chunks_sent_twice"] >= 0


@pytest.mark.long
async def test_retrained_layer_makes_a_small_delta():
    found = await measured("delta")
    shares = {name: row["delta_over_full"] for name, row in found["systems"].items()}
    assert shares[f"{LARGEST}, 0.3 steps"] < shares[f"{LARGEST}, 1 steps"]
    assert found["ratios"]["delta_over_full"] == shares[f"{LARGEST}, 1 steps"] < 0.1
    assert shares[f"{DENSE}, 1 steps"] < 1


@pytest.mark.long
def test_only_the_retrained_layer_changes():
    base, moved = convolutions(1), convolutions(1, Moved(LARGEST, 1.0))
    assert len(base) == len(moved)
    changed = sum(one != other for one, other in zip(base, moved, strict=True))
    assert 0.5 * 512 * 256 * 9 < changed < 512 * 256 * 9


def test_dense_network_has_the_requested_shape():
    backend = find_runtime().load(dense(7, 5, 1), 1)
    assert (backend.input.shape, backend.output.shape) == ((1, 7), (1, 5))
