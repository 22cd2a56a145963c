"""Devices that follow a model: one has the files, the other fetches them, and both keep the version after a restart."""

import msgspec
import pytest

from flockmq.models.packing.deltas import add_deltas, make_deltas
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.models.file_digests import digests_of
from flockmq_agent.models.manifest import Variant
from flockmq_agent.models.packages.package import read_package, write_package
from tests.agent.models.devices import one, pair, running, state
from tests.agent.models.follow import OTHER, good, payload
from tests.support.waiting import until


@pytest.mark.slow
async def test_missing_version_is_fetched_and_a_refused_one_changes_nothing(tmp_path):
    models = tmp_path / "models"
    drafts = [good(models), good(models, "2", OTHER)]
    lost = (Variant(kind=Kind.TFLITE, content=digests_of(b"nobody has this")),)

    async with pair(tmp_path, models) as (a, b):
        for counter, draft in ((5, drafts[0]), (6, drafts[1])):
            await a.publish_model(payload(draft, counter))
            for each in (a, b):
                await until(running(each, draft.version), f"version {draft.version}")
        assert list((tmp_path / "b" / "models").glob("*.part")) == []

        await a.publish_model(payload(drafts[0], 7, life_ms=-500))
        for each in (a, b):
            await until(lambda each=each: state(each)["state"] == "refused", "a refusal")
            assert state(each)["refused"] == {"expired": 1}
            assert state(each)["version"] == "2"

        # The device waits for files that no device has, until another version is published.
        await a.publish_model(payload(msgspec.structs.replace(drafts[0], variants=lost), 8))
        await until(lambda: state(b)["state"] == "missing", "what nobody has")
        assert state(b)["version"] == "2"
        await a.publish_model(payload(drafts[0], 9))
        for each in (a, b):
            await until(running(each, "1"), "version 1")

    async with one(tmp_path, "b") as (alone, _):
        await until(running(alone, "1"), "the last good version, alone")


@pytest.mark.slow
async def test_device_with_the_previous_version_fetches_a_delta(tmp_path):
    models = tmp_path / "models"
    first, second = good(models), good(models, "2", OTHER)
    contents = {Kind.TFLITE: OTHER}
    base = read_package(models / "occupancy-1")
    second, deltas = add_deltas(second, make_deltas(second, contents, [base]))
    write_package(models / "occupancy-2", second, contents, deltas)

    async with pair(tmp_path, models) as (a, b):
        for counter, draft in enumerate((first, second), 1):
            await a.publish_model(payload(draft, counter))
            await until(running(b, draft.version), f"version {draft.version}")
        saved = len(contents[Kind.TFLITE]) - second.deltas[0].content.size_bytes
        told = b.report()["content"]["deltas"]
        assert (told["applied"], told["saved_bytes"], told["failed"]) == (1, saved, {})


async def test_unsigned_version_is_refused_by_default(tmp_path):
    models = tmp_path / "models"
    draft = good(models)

    async with one(tmp_path, models=models, unsigned=False) as (a, _):
        await a.publish_model(payload(draft, 1))
        await until(lambda: state(a), "a refusal")
        assert state(a)["refused"] == {"unsigned": 1}
        assert "unsigned = true in [model]" in state(a)["last_refused"]
        assert state(a)["version"] is None


async def test_onnx_version_is_refused_without_onnx_runtime(tmp_path, monkeypatch):
    """It must not count as failed, or other devices would hold it back."""
    monkeypatch.setattr(Kind.ONNX, "traits", Kind.ONNX.traits._replace(package="absent"))
    models = tmp_path / "models"
    onnx = Variant(kind=Kind.ONNX, content=digests_of(b"an ONNX file"))
    draft = msgspec.structs.replace(good(models), variants=(onnx,))

    async with one(tmp_path, models=models) as (a, _):
        await a.publish_model(payload(draft, 1))
        await until(lambda: state(a), "a refusal")
        assert (state(a)["state"], state(a)["refused"]) == ("refused", {"no variant": 1})
