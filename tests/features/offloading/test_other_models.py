"""A device asks other models than its own: a larger one where it is unsure, or the experts that a gate chooses."""

import asyncio

import msgspec
import numpy as np
import pytest

from flockmq.models.packing.builder import VersionDescription, pack
from flockmq_agent.core.optional_names.offloading import AskConfig, ShareConfig
from flockmq_agent.models.manifest import RolloutPolicy
from flockmq_agent.models.packages.package import write_package
from flockmq_broker.topics.topic_names import model_topic
from tests.agent.models.follow import DENSE, OTHER, SITE, good, payload
from tests.features.offloading.fleet import (
    MODEL,
    PATIENT_MS,
    answers,
    devices,
    inputs,
    offered,
    runner,
)
from tests.support.waiting import until


def package(models, name, data):
    """Write a version of another model, and return its description."""
    described = VersionDescription(name, "7", "a test", RolloutPolicy(), 0.0, 1.0, 1, None)
    draft, contents = pack(described, [("a file", data)])
    write_package(models / f"{name}-7", draft, contents)
    return draft


async def run(tmp_path, ask, others, story):
    """Run a story with a device that asks as `ask` says, and one that shares other models."""
    models = tmp_path / "models"
    drafts = {"occupancy": good(models)}
    drafts |= {name: package(models, name, data) for name, data in others.items()}
    stocked = msgspec.structs.replace(MODEL, directory=str(models))
    shared = [name for name in others if name != ask.gate]

    tables = {
        "large": {"model": stocked, "share": ShareConfig(models=shared, unsigned=True)},
        "small": {"model": stocked, "ask": ask},
    }
    async with devices(tmp_path, **tables) as fleet:
        large, small = fleet.values()
        for name, draft in drafts.items():
            topic = model_topic(site=SITE, name=name)
            await large.node.publish(topic, payload(draft, 1))
        for name in shared:
            await offered(small, name, "large")
        own = small._inference._own_model
        await until(lambda: own.follower.active, "the small model")
        await story(small, inputs(drafts["occupancy"], 20))


@pytest.mark.slow
async def test_larger_model_answers_where_the_small_one_is_least_sure(tmp_path):
    async def story(small, values):
        kinds = [(await answers(small, each)).provenance[:3] for each in values]
        asked = [each for each in kinds if each == ("large", "7", "full")]
        assert set(kinds) == {("large", "7", "full"), ("small", "1", "student")}
        assert len(asked) <= len(values) / 4 + 1

    ask = AskConfig(deadline_ms=PATIENT_MS, teacher="teacher", teacher_share=0.25)
    await run(tmp_path, ask, {"teacher": OTHER}, story)


@pytest.mark.slow
async def test_gate_weighs_experts_and_leaves_out_one_that_is_late(tmp_path):
    async def story(small, values):
        await until(lambda: runner(small).served("gate").id, "the gate")
        half = np.full((1, 4), 0.5, np.float32)
        # The gate's weights are 0.875, 0 and 1.25; the first and third expert answer.
        east, west = (np.float32([[0.875, 0.0, 1.25]]), np.float32([[5.0, 4.0, 1.75]]))
        both = (0.875 * east + 1.25 * west) / 2.125
        result = await answers(small, half)
        assert np.allclose(result.output, both, atol=1e-5)
        assert result.provenance.device == "large"
        ask = runner(small).ask

        async def without_west(helper, job, **options):
            if helper.offer.name == "west":
                await asyncio.Event().wait()
            return await ask(helper, job, **options)

        runner(small).ask = without_west
        client = small._inference._own_model._loop._client
        for deadline_s in (0.5, 5.0, 50.0):  # on a busy machine the other expert needs longer
            client._deadline_s = deadline_s
            result = await answers(small, half)
            if result.provenance is not None:
                break
        assert np.allclose(result.output, east, atol=1e-5)

    experts = {"gate": DENSE, "east": DENSE, "middle": OTHER, "west": OTHER}
    ask = AskConfig(deadline_ms=PATIENT_MS, gate="gate", experts=("east", "middle", "west"))
    await run(tmp_path, ask, experts, story)
