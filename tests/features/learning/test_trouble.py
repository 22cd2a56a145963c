"""Lessons on damaged disks, while versions change, from strange people, and of models with strange outputs."""

import asyncio
import json
import threading

import numpy as np
import pytest

from flockmq.features.learning.examples import ExampleFolder
from flockmq.features.learning.requests import TeachingRequest, read_request
from flockmq_agent.contract.errors import NotTaught
from flockmq_agent.contract.local_topics import TAUGHT_TOPIC
from flockmq_agent.contract.payloads.lesson import LabelMean, Lesson
from flockmq_agent.core.config.device_config import LearnConfig
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.fleet.telemetry import part as periodic
from flockmq_broker.topics import topic_names
from tests.agent.models.follow import SITE, payload
from tests.support.waiting import until

pytest.importorskip("onnx", reason="the model is built with onnx")
if not Kind.ONNX.is_installed:
    pytest.skip("no ONNX Runtime", allow_module_level=True)

from tests.features.learning import fleets
from tests.features.learning.fleets import packed, shake


def labels(each):
    """Return what a device knows, by label."""
    return {label["label"]: label for label in each._learner.report()["labels"]}


async def teach(each, kind, count=3):
    each._learner._recent.clear()
    for _ in range(count):
        await shake(each, kind, 0.1)
    return await each.teach(kind, seconds=30)


@pytest.mark.slow
async def test_lesson_that_is_stored_while_the_version_changes_is_seen_by_the_new_one(tmp_path):
    first = packed(tmp_path / "models")
    second = packed(tmp_path / "models", "2", seed=2, features=9)
    goes_on = threading.Event()

    async with fleets.device(tmp_path) as each:
        await fleets.publish(each, first)
        await shake(each, "off")
        await teach(each, "drill")
        store, evaluate = each._learner._examples.add, each._learner._evaluate
        each._learner._examples.add = lambda *given: goes_on.wait(30) and store(*given)
        seen = []

        async def evaluated(*given):
            vectors = await evaluate(*given)
            seen.append(vectors)
            return vectors

        each._learner._evaluate = evaluated
        lesson = asyncio.create_task(teach(each, "saw"))
        await until(each._learner._changing.locked, "the lesson")
        await each.publish_model(payload(second, 2))
        await until(lambda: each.report()["models"]["motion"]["version"] == "2", "2")
        each._learner.wake()
        await until(lambda: seen, "that the new version looks at the examples")
        goes_on.set()
        assert await lesson == 3
        await until(lambda: each._learner.report()["version"] == "2", "version 2")
        assert await shake(each, "saw", 0.1) == "saw"
        assert labels(each)["saw"]["examples"] == 3
        assert await shake(each, "drill", 0.1) == "drill"


@pytest.mark.slow
async def test_lesson_files_that_cannot_be_read_end_nothing(tmp_path):
    first = packed(tmp_path / "models")
    second = packed(tmp_path / "models", "2", seed=2)
    lessons = tmp_path / "a" / "lessons"
    (lessons / "000001.npz").mkdir(parents=True)

    async with fleets.device(tmp_path) as each:
        await fleets.publish(each, first)
        await shake(each, "off")
        await teach(each, "drill")
        await teach(each, "saw")
        (lessons / "000002.npz").unlink()
        await fleets.publish(each, second, 2)
        await until(lambda: each._learner.report()["version"] == "2", "version 2")
        assert await shake(each, "drill") == "saw"


@pytest.mark.slow
async def test_features_beside_other_outputs_are_those_of_the_first_row(tmp_path):
    draft = packed(tmp_path / "models", beside=True)
    learn = LearnConfig(output="features")

    async with fleets.device(tmp_path, learn=learn) as each:
        each._inference._own_model._features.known_inputs = lambda: ({"window": rows}, "")
        rows = [[1, 0, 0, 1], [5, 5, 5, 5]]
        await fleets.publish(each, draft)
        for kind, row in (("drill", [1, 0, 0, 1]), ("saw", [0, 1, 1, 0])):
            rows[0] = row
            await teach(each, kind)
        assert await shake(each, "saw") == "saw"
        rows[0] = [1, 0, 0, 1]
        assert await shake(each, "saw") == "drill"


@pytest.mark.slow
async def test_examples_that_do_not_fit_another_model_are_named(tmp_path):
    first = packed(tmp_path / "models")
    second = packed(tmp_path / "models", "2", window=3)

    async with fleets.device(tmp_path) as each:
        await fleets.publish(each, first)
        await shake(each, "off")
        await teach(each, "drill")
    (tmp_path / "models" / "motion-1").rename(tmp_path / "old")
    async with fleets.device(tmp_path) as each:
        await each.publish(f"flock/v1/{SITE}/sensor/a/motor", json.dumps({"window": [0, 0, 0]}))
        await each.publish_model(payload(second, 2))
        await until(lambda: each._learner.report()["unfit"] == ["drill"], "its lesson")


@pytest.mark.slow
async def test_lessons_are_withdrawn_if_the_device_does_not_share_any_more(tmp_path, monkeypatch):
    monkeypatch.setattr(periodic, "SLOW_S", 0.1)
    draft = packed(tmp_path / "models")

    async with fleets.device(tmp_path, "b") as other:
        async with fleets.device(tmp_path, "a", other, learn=LearnConfig(share=True)) as each:
            await fleets.publish(each, draft)
            await shake(each, "off")
            await teach(each, "drill")
            await until(lambda: other.world.snapshot().lessons, "the lesson")
        async with fleets.device(tmp_path, "a", other, learn=None):
            await until(lambda: not other.world.snapshot().lessons, "the end of the lesson")


@pytest.mark.slow
async def test_control_characters_in_labels_of_other_devices_do_not_count(tmp_path):
    draft = packed(tmp_path / "models")

    async with fleets.device(tmp_path) as each:
        await fleets.publish(each, draft)
        await shake(each, "off")
        mean = LabelMean(examples=9, mean=np.zeros(6, "<f2").tobytes())
        known = {" gate\nopen ": mean, "\x1b[31mred": mean, "\u202etrat": mean}
        lesson = Lesson(space=each._learner._space_id, labels=known)
        topic = topic_names.lesson_topic(site=SITE, device="b", name="motion")
        each._context.local_device.publish(topic, lesson)
        await until(lambda: labels(each), "the lesson")
        assert [*labels(each)] == ["gate open"]


@pytest.mark.parametrize("payload", [b"gate open", b'"gate open"', b'{"label": "gate open"}'])
def test_buttons_send_text_or_json(payload):
    assert read_request(payload) == TeachingRequest(label="gate open")


async def test_refusal_reaches_whoever_has_asked(tmp_path):
    packed(tmp_path / "models")

    async with fleets.device(tmp_path) as each:
        answers = []
        publish = each._context.local_device.publish_local
        each._context.local_device.publish_local = lambda topic, value: (
            answers.append(value) if topic == TAUGHT_TOPIC else publish(topic, value)
        )
        for request in ({"label": 7}, {"label": "x", "by": "y" * 65}):
            await each.node.publish("local/flockmq/teach", json.dumps({"id": "1", **request}))
            await until(lambda: answers, "an answer")
            answer = answers.pop()
            assert answer["id"] == "1"
            assert answer["problem"]


async def test_seconds_must_be_a_number(tmp_path):
    packed(tmp_path / "models")

    async with fleets.device(tmp_path) as each:
        for seconds in (float("nan"), float("inf"), 0, 61):
            with pytest.raises(NotTaught, match="at most the last 60 s"):
                await each.teach("drill", seconds=seconds)


@pytest.mark.slow
def test_no_damage_of_a_lesson_is_more_than_its_loss(tmp_path):
    folder = ExampleFolder(tmp_path)
    lesson = folder.add("drill", "Ann", 1, [{"window": np.ones(4, np.float32)}])
    whole = lesson.path.read_bytes()
    for at in range(0, len(whole), 3):
        damaged = bytearray(whole)
        damaged[at] ^= 0xFF
        lesson.path.write_bytes(damaged)
        folder.read(lesson)
        folder.load()
