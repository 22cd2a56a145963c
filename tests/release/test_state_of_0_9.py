"""Whole devices go on from the files and folders that release 0.9.0 left after `kill -9`.

That was minutes before virtual time begins. `r1` and `r2` sign all messages, and `r3` has never run. Agents had sent
these operations:

- Counters: 5 samples with the id `rock-17` at `r1`, and 2 at `r2`. `r2` added 50 to the stock, which `r1` set to 30.
- Sets: `r1` added the tasks `dig` and `drill`. `r2` added `charge`, and removed `drill`.
- Agents of `r1`: `driver` was up, `arm` was lost, and `mast` had said goodbye.
- Obstacles of `r1`, for an hour: the rock `a` was there, and `b` was removed.

`late` had booted without the time, and replaced a retained value whose stamp was ahead of its clock. `door` had kept
120 answers of its teacher and a lesson, from which a refit of `small-1` made `small-2`. `loud-1` has 16-bit tensors.
"""

import asyncio
from contextlib import closing

import pytest

import flockmq
from bench.common.archives import unpack
from flockmq.features.learning.examples import ExampleFolder
from flockmq.features.learning.refit.answer_folder import AnswerFolder
from flockmq.features.learning.refit.classifier import version_id
from flockmq.features.learning.refit.fitter_process import DeviceFitter, FitterSettings
from flockmq.features.learning.refit.messages import Count
from flockmq.models.packing.builder import check_sample
from flockmq.testing import until
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.models.packages.package import read_package
from flockmq_broker.storage.store.state_store import Store
from tests.support.paths import DATA


@pytest.fixture
def folders(tmp_path):
    unpack((DATA / "release-0.9.0" / "folders.tar.gz").read_bytes(), tmp_path)
    for key in tmp_path.glob("identity-*/*"):
        key.chmod(0o600)
    return tmp_path


async def merged(device, name):
    """Return a merged value as a new subscriber gets it."""
    return (await anext(device.messages(f"local/flockmq/{name}"))).json()


@pytest.mark.slow_cases
@pytest.mark.virtual_time
@pytest.mark.parametrize("name", ["r1", "r2"])
async def test_counters_and_sets_are_those_of_both_devices(folders, name):
    async with flockmq.Device(folders / f"{name}.toml") as rover:
        await asyncio.sleep(1)
        assert await merged(rover, "count/samples") == 7
        assert await merged(rover, "count/stock") == 30
        assert await merged(rover, "set/tasks") == ["charge", "dig"]


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_operations_go_on_and_a_repeated_addition_counts_once(folders):
    async with flockmq.Device(folders / "r1.toml") as rover:
        await asyncio.sleep(1)
        for key in "rock-17", "rock-18":
            await rover.publish("local/flockmq/count/samples/add", {"amount": 5, "id": key}, qos=1)
        await rover.add_to_count("stock", -1)
        await rover.remove_from_set("tasks", "charge")
        await asyncio.sleep(1)
        assert await merged(rover, "count/samples") == 12
        assert await merged(rover, "count/stock") == 29
        assert await merged(rover, "set/tasks") == ["dig"]


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_agents_keep_their_states_and_time_outs(folders):
    async with flockmq.Device(folders / "r1.toml") as rover:
        await asyncio.sleep(20)
        assert await merged(rover, "agents") == {"r1/arm": "lost", "r1/driver": "up"}
        await asyncio.sleep(20)
        assert await merged(rover, "agents") == {"r1/arm": "lost", "r1/driver": "lost"}


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_reported_obstacle_is_there_until_its_agent_removes_it(folders):
    async with flockmq.Device(folders / "r1.toml") as rover:
        await asyncio.sleep(1)
        (rock,) = await merged(rover, "obstacles")
        assert (rock["id"], rock["x_m"], rock["frame"]) == ("a", 3, "map")
        await rover.remove_obstacle("a")
        await asyncio.sleep(1)
        assert await merged(rover, "obstacles") == []


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_new_board_gets_what_an_absent_device_has_signed(folders):
    """It needs the certificate of `r2` for that, which `r1` has stored."""
    async with (
        flockmq.Device(folders / "r1.toml") as rover,
        flockmq.Device(folders / "r3.toml") as new,
    ):
        new.node.dial(flockmq.Neighbour("r1", "127.0.0.1", rover.node.link_port))
        await until(lambda: new.node.retained_value("plan") == b"north", "the value of r2")
        await until(lambda: new.world.snapshot().counts.get("samples") == 7, "the count")


def test_write_time_of_a_raised_stamp_is_restored(folders):
    with closing(Store(folders / "state" / "late")) as store:
        restored = store.boot()
    stamp, written = restored.write_times["mode"]
    assert (restored.retained["mode"].payload, restored.retained["mode"].clock) == (b"night", stamp)
    assert written == 117947754513956865


@pytest.mark.slow
def test_answers_and_lessons_are_there_for_the_next_refit(folders):
    answers = AnswerFolder(folders / "state" / "door" / "answers").answers
    version = version_id(read_package(folders / "small-1").draft)
    assert [each.version for each in answers] == [version] * 120
    assert {tuple(part.shape for part in each.read()) for each in answers} == {
        ((1, 16, 16, 3), (4,))
    }
    (lesson,) = ExampleFolder(folders / "state" / "door" / "lessons").load()
    assert (lesson.label, lesson.examples) == ("fox", 21)


@pytest.mark.parametrize("has_opted_in", [False, True])
def test_lessons_enter_a_refit_only_if_the_device_has_opted_in(folders, has_opted_in):
    """They look like those of release 0.8.0, which promised that they stay on the device."""
    package, lessons = read_package(folders / "small-1"), folders / "state" / "door" / "lessons"
    draft = package.draft
    sources = "", str(lessons), 0.0, has_opted_in
    settings = FitterSettings(Kind.TFLITE, draft.options, version_id(draft), *sources)
    counted = DeviceFitter(settings, package.read(Kind.TFLITE), lambda _: None).do(
        Count(settings.version)
    )
    assert any("refit = true in [learn]" in each for each in counted.unused) != has_opted_in
    assert bool(counted.classes) == has_opted_in


@pytest.mark.parametrize("name", ["small-2", "loud-1"])
def test_packages_give_the_output_of_their_samples(folders, name):
    package = read_package(folders / name)
    (variant,) = package.draft.variants
    assert "is allowed" in check_sample(
        package.draft, variant.kind, package.read(variant.kind), name
    )
