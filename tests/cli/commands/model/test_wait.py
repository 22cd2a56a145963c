"""Waiting until devices run a version, until it is clear that they will not, or until the time is up."""

import asyncio

import msgspec
import pytest

from flockmq.cli.commands.model import wait as model_wait
from flockmq.cli.commands.model.rollout_view import RolloutView
from flockmq.cli.commands.model.wait import wait_for_version
from flockmq_agent.contract.errors import ModelUnusable
from flockmq_agent.contract.messages import ModelStatus, Resources
from flockmq_agent.contract.payloads.problem import NOTE, Problem
from flockmq_agent.contract.payloads.resources import STOP_OFF, STOP_ON
from flockmq_agent.core.signed_documents.retained import fetch_retained, publish_retained
from flockmq_broker.topics.contract import parse
from tests.agent.inference.model_kinds import colour_means
from tests.agent.inference.workbench import MODEL
from tests.agent.models.devices import one
from tests.agent.models.follow import TOPIC, UNMET_CASES, good, payload
from tests.support.program import running

STATUS = msgspec.json.encode(
    ModelStatus(
        name="occupancy", version="1", manifest="0" * 64, sha256="0" * 64, state="active", reason="", running="1",
        refused={}, at_ms=1,
    )
)  # fmt: skip
"""Published on a topic without a valid device."""
STARVED = Problem("model", "it gives no results", NOTE, about="results")
OPTIONAL_CAMERA = Problem("sensor", "the camera is dark", NOTE, about="inputs.image")


async def story(tmp_path, devices, wait_s, *, cases=()):
    """Publish a version that the only device has in its folder, and wait for it."""

    models = tmp_path / "models"
    draft = good(models, cases=cases)
    async with one(tmp_path, models=models) as (_, at):
        await publish_retained(
            at, f"flock/v1/NOWHERE/model-status/{draft.name}/{draft.name}", STATUS
        )
        await publish_retained(at, TOPIC, payload(draft, 1))
        return await wait_for_version(at, parse(TOPIC)["site"], "occupancy", devices, wait_s)


@pytest.mark.slow
async def test_wait_ends_when_enough_devices_run_the_version(tmp_path):
    assert await story(tmp_path, 1, 30) == 1


async def test_statuses_of_a_former_site_are_not_listed(tmp_path):
    former = "flock/v1/former/model-status/a/occupancy"
    async with one(tmp_path) as (_, at):
        await publish_retained(at, former, STATUS)
        fleet = await fetch_retained(at, ["flock/v1/+/model-status/+/+"])
    assert former not in fleet.retained
    assert former in fleet.of_all_sites


@pytest.mark.parametrize(
    ("state", "report", "reason"),
    [
        ("watched", {"stop_reasons": {"operator": "x"}}, None),
        ("watched", {"stop": STOP_OFF, "problems": (STARVED,)}, "on a, it gives no results"),
        (
            "watched",
            {"stop": STOP_OFF, "problems": (Problem("disk", "it is full"), OPTIONAL_CAMERA)},
            None,
        ),
        ("active", {"stop": STOP_ON}, None),
    ],
)
def test_cause_is_named_if_a_health_window_cannot_begin(state, report, reason):
    rollout = RolloutView("occupancy")
    rollout.digest = "0" * 64
    rollout.update(
        "flock/v1/home/model-status/a/occupancy", STATUS.replace(b"active", state.encode())
    )
    rollout.update(
        "flock/v1/home/resources/a", msgspec.json.encode(Resources(0, 0, 0, None, 1, **report))
    )
    assert [reason in delay for delay in rollout.delays().values()] == [True] * bool(reason)


@pytest.mark.slow
async def test_wait_names_a_missing_camera(workbench):
    pytest.importorskip("cv2")
    draft = workbench.version(colour_means([1, 4, 6, 3], [1, 2]), "--deviation 255")
    async with workbench.device(MODEL + "inputs.input = { camera = 250 }") as pi:
        await workbench.upload(draft, pi, "--health-window 1")
        words = "model", "status", "m", "--port", pi.device.node.port, "--wait-for", 1
        with running(*words, "--within", 60) as waiting:
            line = await asyncio.to_thread(waiting.stdout.readline)
    assert line.startswith("waiting: the health window begins")
    assert "on pi, the camera of inputs.input is silent" in line


@pytest.mark.slow
async def test_too_few_devices_in_time_is_an_error(tmp_path):
    with pytest.raises(
        ModelUnusable, match=r"version 1 of occupancy is published, and \d of 2 devices run it"
    ):
        await story(tmp_path, 2, 0.7)


@pytest.mark.slow
async def test_wait_ends_early_for_a_version_that_failed(tmp_path, monkeypatch):
    monkeypatch.setattr(model_wait, "GIVE_UP_S", 0.2)
    with pytest.raises(ModelUnusable, match=r"0 of 1 devices run it; a: 1 failed ."):
        await story(tmp_path, 1, 50, cases=UNMET_CASES)
