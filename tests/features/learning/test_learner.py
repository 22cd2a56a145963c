"""People teach devices labels, and devices teach each other."""

import asyncio
import json
import time

import aiohttp
import numpy as np
import pytest

from flockmq.features.learning import learner, local_lessons
from flockmq_agent.contract.errors import NotTaught
from flockmq_agent.contract.payloads.lesson import LabelMean, Lesson
from flockmq_agent.core.config.device_config import HttpConfig, LearnConfig
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.models.manifest import RolloutPolicy
from flockmq_broker.base.errors import SecretUnusable
from flockmq_broker.base.runtime.wall_clock import wall_ms
from flockmq_broker.security.identity.limits import DAY_MS
from flockmq_broker.topics import topic_names
from tests.agent.models.follow import SITE, payload
from tests.broker.node.fleet import Listener
from tests.support.program import output_of, poll_until, run_cli
from tests.support.waiting import until

pytest.importorskip("onnx", reason="the model is built with onnx")
if not Kind.ONNX.is_installed:
    pytest.skip("no ONNX Runtime", allow_module_level=True)

from flockmq.features.http.part import HttpPart
from tests.features.learning import fleets
from tests.features.learning.fleets import packed, shake

SHARE = LearnConfig(share=True)


def labels(each):
    """Return what a device knows, by label."""
    return {label["label"]: label for label in each._learner.report()["labels"]}


async def teach(each, kind, label=None, count=5, by=""):
    for _ in range(count):
        await shake(each, kind, 0.1)
    async with asyncio.timeout(10):
        return await each.teach(label or kind, seconds=0.001 * (count + 1) + 5, by=by)


async def teach_apart(each, kind, **options):
    """Teach what was seen since the last lesson."""
    each._learner._recent.clear()
    return await teach(each, kind, **options)


@pytest.mark.slow
async def test_label_is_recognised_from_the_next_reading_on_and_can_be_forgotten(tmp_path):
    draft = packed(tmp_path / "models")

    async with fleets.device(tmp_path) as each:
        with pytest.raises(NotTaught, match="no reading in the last 5 s: the model has not run"):
            await each.teach("drill")
        await fleets.publish(each, draft)
        assert await shake(each, "drill") == ""
        await teach_apart(each, "drill", by="Ann")
        assert await shake(each, "drill", 0.1) == "drill"
        await teach_apart(each, "saw", label=" Circular  SAW ")
        assert await shake(each, "saw", 0.1) == "Circular SAW"
        assert await teach_apart(each, "saw", label="circular saw") == 5
        known = labels(each)
        assert known.keys() == {"drill", "circular saw"}
        assert [each["by"] for each in known["drill"]["lessons"]] == ["Ann"]
        assert known["circular saw"]["examples"] == 10
        assert (known["drill"]["tested"], known["drill"]["recognised"]) == (1, 1)

        with pytest.raises(NotTaught, match="'hammer'; it was taught: circular saw, drill"):
            await each._learner.forget("hammer")
        await each._learner.forget("CIRCULAR SAW")
        assert await shake(each, "saw", 0.1) == "drill"


@pytest.mark.slow
async def test_examples_outlive_restarts_and_new_versions(tmp_path):
    first = packed(tmp_path / "models")
    second = packed(tmp_path / "models", "2", seed=2)

    async with fleets.device(tmp_path) as each:
        await fleets.publish(each, first)
        await shake(each, "off")
        for kind in ("drill", "saw"):
            await teach_apart(each, kind)
    async with fleets.device(tmp_path) as each:
        await fleets.runs(each, "1")
        await until(lambda: labels(each), "its lessons")
        assert await shake(each, "saw", 0.1) == "saw"
        await fleets.publish(each, second, 2)
        await shake(each, "saw")
        await until(lambda: each._learner.report()["version"] == "2", "version 2")
        assert labels(each)["drill"]["examples"] == 5
        assert await shake(each, "drill", 0.1) == "drill"
        assert await shake(each, "saw", 0.1) == "saw"


@pytest.mark.slow
async def test_version_that_recognises_fewer_examples_is_rolled_back(tmp_path, monkeypatch):
    monkeypatch.setattr(local_lessons, "DEVIATIONS", 1.0)
    first = packed(tmp_path / "models")
    watched = RolloutPolicy(health_window_s=60)
    second = packed(tmp_path / "models", "2", watched, strength=0.0)

    async with fleets.device(tmp_path) as each:
        await fleets.publish(each, first)
        await shake(each, "off")
        for kind in ("drill", "saw", "off"):
            await teach_apart(each, kind, count=10)
        await each.publish_model(payload(second, 2))
        while each.report()["models"]["motion"]["state"] != "rolled-back":
            await shake(each, "drill")
        found = each.report()["models"]["motion"]
        assert found["version"] == "1"
        assert "recognises 2 of 6 taught examples, and the previous version 6" in found["reason"]


@pytest.mark.parametrize(
    ("now", "before", "worse"),
    [
        ([True] * 40, [True] * 40, False),
        ([True] * 31 + [False] * 9, [True] * 40, False),
        ([True] * 30 + [False] * 10, [True] * 40, True),
        ([False] * 20 + [True] * 20, [True] * 20 + [False] * 20, False),
        ([False] * 40, [True] * 39, False),
        ([], [], False),
    ],
)
def test_chance_alone_rolls_nothing_back(now, before, worse):
    assert bool(local_lessons.fewer_recognised(now, before)) == worse


@pytest.mark.slow
async def test_newcomer_knows_what_others_were_taught(tmp_path):
    draft = packed(tmp_path / "models")

    async with fleets.device(tmp_path, "a", learn=SHARE) as a:
        await fleets.publish(a, draft)
        await shake(a, "off")
        await teach_apart(a, "drill")
        await teach_apart(a, "saw")
        await teach_apart(a, "off", label="once", count=2)  # too few to be shared
        async with fleets.device(tmp_path, "b", a) as b:
            await fleets.runs(b, "1")
            await until(lambda: labels(b).keys() == {"drill", "saw"}, "the lessons")
            assert labels(b)["saw"]["devices"] == ["a"]
            assert await shake(b, "saw", 0.1) == "saw"
            assert ("b", "motion") not in a.world.snapshot().lessons
            await teach_apart(b, "off")
            assert await shake(b, "off", 0.1) == "off"
            assert ("b", "motion") not in b.world.snapshot().lessons
            await a._learner.forget("saw")
            await until(lambda: "saw" not in labels(b), "that it is forgotten")
            for label in ("drill", "once"):
                await a._learner.forget(label)
            await until(lambda: ("a", "motion") not in b.world.snapshot().lessons, "the end")


@pytest.mark.slow
async def test_label_that_is_not_shared_stays_on_its_device(tmp_path):
    draft = packed(tmp_path / "models")

    async with (
        fleets.device(tmp_path, "a") as a,
        fleets.device(tmp_path, "b", a) as b,
    ):
        heard = Listener(b.node)
        await fleets.publish(a, draft)
        await fleets.runs(b, "1")
        await shake(a, "off")
        await teach_apart(a, "drill", by="Ann")
        assert await shake(a, "drill", 0.1) == "drill"
        ((_, told, _),) = a.node.ingress.retained_matching("local/flockmq/label/motion")
        assert json.loads(told) == {"label": "drill"}
        newest = fleets.result(a).at_ms
        topic = topic_names.inference_topic(site=SITE, device="a", name="motion")
        await until(
            lambda: any(json.loads(each)["at_ms"] >= newest for each in heard.payloads(topic)),
            "the result at the other device",
        )
        everything = b" ".join(each.payload for each in heard.received)
        assert b"drill" not in everything
        assert b"Ann" not in everything


@pytest.mark.slow
@pytest.mark.parametrize("days", [-1, 1])
async def test_lessons_count_after_the_clock_has_jumped(tmp_path, days):
    draft = packed(tmp_path / "models")

    async with (
        fleets.device(tmp_path, "a", learn=SHARE) as a,
        fleets.device(tmp_path, "b", a) as b,
    ):
        await fleets.publish(a, draft)
        await fleets.runs(b, "1")
        await shake(a, "off")
        await shake(b, "off")
        await teach_apart(a, "drill")
        await until(lambda: labels(b).keys() == {"drill"}, "the first lesson")
        set_clock(a.node._mesh, days)
        await teach_apart(a, "saw")
        await until(lambda: labels(b).keys() == {"drill", "saw"}, "the second lesson")
        assert await shake(b, "saw", 0.1) == "saw"
        await a._learner.forget("drill")
        await until(lambda: labels(b).keys() == {"saw"}, "that one is forgotten")


def set_clock(mesh, days):
    """Let a device's wall clock jump."""
    now_ms = wall_ms() + days * DAY_MS
    mesh.set_wall_clock(now_ms, time.monotonic_ns(), synchronised=False)


@pytest.mark.slow
async def test_lessons_that_do_not_fit_change_nothing(tmp_path):
    draft = packed(tmp_path / "models")
    mean = np.zeros(6, "<f2").tobytes()

    async with fleets.device(tmp_path, learn=SHARE) as each:
        await fleets.publish(each, draft)
        await shake(each, "off")
        await teach_apart(each, "drill")
        await until(lambda: each.world.snapshot().lessons, "the own lesson")
        space = each.world.snapshot().lessons["a", "motion"].space
        for device, about, vector in (("b", "0" * 64, mean), ("c", space, mean[:-2])):
            lesson = Lesson(space=about, labels={"drill": LabelMean(examples=9, mean=vector)})
            topic = topic_names.lesson_topic(site=SITE, device=device, name="motion")
            each._context.local_device.publish(topic, lesson)
        await until(lambda: len(each._learner.report()["ignored"]) == 2, "both")
        assert each._learner.report()["ignored"] == {
            "b": "it belongs to another version of the model",
            "c": "its means have the wrong length",
        }
        topic = topic_names.lesson_topic(site=SITE, device="d", name="motion")
        many = {f"{number}": {"examples": 9, "mean": "AAA="} for number in range(1_000)}
        await each.node.publish(topic, json.dumps({"space": space, "labels": many}))
        await until(lambda: "lesson" in each.world.statistics().last_invalid, "a refusal")
        assert labels(each)["drill"]["devices"] == []
        each.world.revocation.hide_device("b")  # as when its certificate is revoked
        each._learner.wake()
        await until(lambda: [*each._learner.report()["ignored"]] == ["c"], "that it is gone")


@pytest.mark.slow
async def test_reading_belongs_to_one_lesson_until_that_is_forgotten(tmp_path):
    draft = packed(tmp_path / "models")

    async with fleets.device(tmp_path) as each:
        await fleets.publish(each, draft)
        await shake(each, "off")
        await each.teach("idle", seconds=60)
        assert (await teach(each, "drill", count=3)) == 3
        assert (await teach(each, "off", count=2)) == 2

        assert (await each.teach("OFF", seconds=60)) == 0
        await each._learner.forget("off")
        assert (await each.teach("saw", seconds=60)) == 2
        assert labels(each)["drill"]["examples"] == 3


@pytest.mark.slow
async def test_another_label_without_a_new_reading_takes_those_of_the_last_lesson(tmp_path):
    def counts():
        return {name: label["examples"] for name, label in labels(each).items()}

    draft = packed(tmp_path / "models")
    async with fleets.device(tmp_path) as each:
        await fleets.publish(each, draft)
        await shake(each, "off")
        idle = await each.teach("idle", seconds=60)
        assert (await teach(each, "drill", count=5)) == 5

        assert (await each._learner.teach("dril", 60)) == ("dril", 5, "drill")
        assert counts() == {"idle": idle, "dril": 5}
        for reading in each._learner._recent.since(0)[:-2]:
            reading.at_ns -= 40 * 10**9
        shown = await asyncio.to_thread(
            output_of, "model", "teach", "saw", "--seconds", "30", "-p", each.port
        )
        assert "2 examples of the last 30 s, which no longer count as 'dril'" in shown
        assert counts() == {"idle": idle, "dril": 3, "saw": 2}
    async with fleets.device(tmp_path) as each:
        await until(lambda: counts() == {"idle": idle, "dril": 3, "saw": 2}, "the stored lessons")


@pytest.mark.slow
async def test_full_disk_and_too_many_labels_are_refused(tmp_path, monkeypatch):
    draft = packed(tmp_path / "models")

    async with fleets.device(tmp_path) as each:
        await fleets.publish(each, draft)
        await shake(each, "off")
        await teach_apart(each, "drill")
        await shake(each, "drill")
        with monkeypatch.context() as patch:
            patch.setattr(learner, "LABELS_MAX", 1)
            with pytest.raises(NotTaught, match="taught 1 labels; let it forget one first"):
                await each.teach("saw")
            patch.setattr(learner, "LABELS_MAX", 9)
            patch.setattr(learner, "BYTES_MAX", 10)
            with pytest.raises(NotTaught, match="take more than 0 MB"):
                await each.teach("saw")

            def full(*_):
                raise SecretUnusable("000009.npz cannot be written: No space left on device")

            patch.setattr(each._learner._examples, "add", full)
            with pytest.raises(NotTaught, match="No space left on device"):
                await each.teach("drill")
        assert [*labels(each)] == ["drill"]
        assert labels(each)["drill"]["examples"] == 5
        assert len([*(tmp_path / "a" / "lessons").iterdir()]) == 1


@pytest.mark.slow
async def test_old_examples_make_room_for_new_ones(tmp_path, monkeypatch):
    monkeypatch.setattr(learner, "EXAMPLES_MAX", 12)
    draft = packed(tmp_path / "models")

    async with fleets.device(tmp_path) as each:
        await fleets.publish(each, draft)
        await shake(each, "off")
        for _ in range(4):
            await teach_apart(each, "drill")
        assert labels(each)["drill"]["examples"] == 10
        assert len([*(tmp_path / "a" / "lessons").iterdir()]) == 2


@pytest.mark.slow
async def test_damaged_examples_are_kept_and_the_others_count(tmp_path):
    draft = packed(tmp_path / "models")

    async with fleets.device(tmp_path) as each:
        await fleets.publish(each, draft)
        await shake(each, "off")
        await teach_apart(each, "drill")
        await teach_apart(each, "saw")
    (tmp_path / "a" / "lessons" / "000001.npz").write_bytes(b"PK\x03\x04 no archive")
    async with fleets.device(tmp_path) as each:
        await fleets.runs(each, "1")
        await until(lambda: labels(each), "its lessons")
        assert [*labels(each)] == ["saw"]
    assert (tmp_path / "a" / "lessons" / "000001.damaged").exists()


@pytest.mark.slow
async def test_page_teaches_and_forgets(tmp_path, monkeypatch):
    monkeypatch.setattr(learner, "CURRENT_S", 3_600)
    draft = packed(tmp_path / "models")

    async with fleets.device(tmp_path, http=HttpConfig(port=0)) as each:
        await fleets.publish(each, draft)
        await shake(each, "off")
        await shake(each, "drill")
        async with aiohttp.ClientSession(
            f"http://127.0.0.1:{each._parts.require(HttpPart).port}"
        ) as browser:

            async def ask(path, **question):
                async with browser.post(f"/page/{path}", json=question) as answer:
                    return answer.status, await answer.text()

            assert (await ask("teach", label="drill", seconds=30))[0] == 200
            await shake(each, "drill")
            known = json.loads((await ask("labels"))[1])
            assert (known["now"], known["labels"][0]["examples"]) == ("drill", 2)
            with monkeypatch.context() as patch:
                patch.setattr(learner, "CURRENT_S", 0)
                assert json.loads((await ask("labels"))[1])["now"] == ""
                assert each.report()["learning"]["now"] == ""
            status, reason = await ask("teach", label="saw", forget=True)
            assert (status, reason) == (
                409,
                "nobody has taught this device 'saw'; it was taught: drill\n",
            )
            assert (await ask("teach", label=7))[0] == 400
            assert (await ask("teach", label="Drill", forget=True))[0] == 200
            known = json.loads((await ask("labels"))[1])
            assert (known["now"], known["labels"]) == ("", [])


@pytest.mark.slow
async def test_commands_and_buttons_teach(tmp_path):
    draft = packed(tmp_path / "models")

    async with fleets.device(tmp_path) as each:
        port = each.node.port
        await fleets.publish(each, draft)
        failed = await asyncio.to_thread(run_cli, "model", "teach", "drill", "-p", port)
        assert failed.code == 2
        assert "the model had no reading in the last 5 s" in failed.err
        await shake(each, "off")
        await shake(each, "drill")
        shown = await asyncio.to_thread(output_of, "model", "teach", "drill", "-p", port)
        assert "drill: learnt from" in shown
        await shake(each, "off")
        await each.node.publish("local/flockmq/teach", "off\n".encode("utf-8-sig"))
        await until(lambda: "off" in labels(each), "the button's label")
        await shake(each, "drill")
        await asyncio.to_thread(
            poll_until,
            lambda: output_of("status", "-p", port),
            lambda shown: "labels known: 2, now drill" in shown,
        )
        shown = await asyncio.to_thread(output_of, "model", "labels", "-p", port, "--json")
        assert [label["label"] for label in json.loads(shown)["labels"]] == ["drill", "off"]
        assert "drill" in await asyncio.to_thread(output_of, "model", "labels", "-p", port)
        shown = await asyncio.to_thread(
            output_of, "model", "labels", "-p", port, "--forget", "Drill"
        )
        assert "forgotten" in shown
        assert [*labels(each)] == ["off"]
    async with fleets.device(tmp_path, "b", learn=None) as each:
        failed = await asyncio.to_thread(run_cli, "model", "teach", "drill", "-p", each.node.port)
        assert "add [learn] to its device.toml" in failed.err
