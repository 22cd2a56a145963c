"""Inference on an Edge TPU, with a stand-in for its library that is built from C: opening, losing and regaining it."""

import asyncio
import os

import numpy as np
import pytest

from flockmq_agent.core.interfaces.backend import InvokeFailed, ModelRejected, RuntimeUnavailable
from flockmq_agent.engine.edge_tpu import runner
from flockmq_agent.engine.edge_tpu.hardware import find_accelerators
from flockmq_agent.engine.edge_tpu.ownership import TpuPriority
from flockmq_agent.engine.failover_client import FailoverClient
from flockmq_agent.engine.inference_client import InferenceClient
from flockmq_agent.engine.limits import InferenceLimits
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.engine.model_options import ModelOptions, OutputRange
from flockmq_agent.engine.results import WorkerLost
from flockmq_agent.engine.runtimes.edgetpu import (
    EdgeTpu,
    library_problem,
)
from flockmq_agent.engine.versions import ModelFile
from tests.agent.engine import tiny_models
from tests.support.waiting import DEADLINE_S

X = tiny_models.features(1.0, -2.0, 3.0, 0.5)
DOUBLED = 2 * X
COMPILED = tiny_models.read("unknown_operator")
DENSE = tiny_models.read("dense")


def file(model):
    return ModelFile(model, tiny_models.sha256(model))


def same_width():
    """Return the two files of one version. The one for the processor has the same shape."""
    return {Kind.TFLITE: file(tiny_models.read("same_width")), Kind.EDGETPU: file(COMPILED)}


def limits_for(wrong):
    """Return limits with which a hanging Edge TPU is soon noticed."""
    return InferenceLimits(invoke_timeout_s=1.0) if wrong == "hanging" else InferenceLimits()


def client_for(tpu):
    return InferenceClient(kinds=(Kind.EDGETPU,), edge_tpu=tpu)


async def take(client, files, *check):
    """Load and use a version. Earlier ones stay loaded."""
    version = await client.prepare(files, *check)
    client.use(version)
    return version.info


async def run(client):
    """Run one inference, and return its output."""

    def fill(into):
        into[...] = X

    _, inference = await client.infer_filled(fill)
    return inference.output


async def until_on_tpu(client):
    """Run inferences until one runs on the Edge TPU."""
    async with asyncio.timeout(DEADLINE_S):
        while not np.array_equal(await run(client), DOUBLED):
            await asyncio.sleep(0.01)


async def until(condition):
    async with asyncio.timeout(DEADLINE_S):
        while not condition():
            await asyncio.sleep(0.01)


async def test_compiled_model_runs_on_the_delegate(tpu):
    async with client_for(EdgeTpu(tpu.library)) as client:
        info = await client.load(COMPILED, tiny_models.sha256(COMPILED), Kind.EDGETPU)
        assert info.kind is Kind.EDGETPU
        assert tpu.library in info.runtime
        np.testing.assert_array_equal(await run(client), DOUBLED)


def test_library_for_another_processor_is_not_reported_as_missing(tmp_path):
    library = tmp_path / "libedgetpu.so.1"
    library.write_bytes(b"\x7fELF\x01\x01\x01" + bytes(57))  # of 32 bits, and no more than a header
    assert "cannot be loaded" in library_problem(str(library))


async def test_missing_library_is_reported():
    with pytest.raises(RuntimeUnavailable, match=r"libedgetpu-none\.so is not installed"):
        await client_for(EdgeTpu("libedgetpu-none.so")).start()


async def test_missing_edge_tpu_is_reported(tpu):
    tpu.unplug()

    with pytest.raises(RuntimeUnavailable, match="libedgetpu cannot open it"):
        await client_for(EdgeTpu(tpu.library)).start()


async def test_compiled_model_without_the_delegate_is_rejected():
    async with InferenceClient() as client:
        with pytest.raises(ModelRejected, match="edgetpu-custom-op"):
            await client.load(COMPILED, tiny_models.sha256(COMPILED))


@pytest.mark.parametrize(
    ("wrong", "kind"),
    [("unplugged", WorkerLost), ("failing", InvokeFailed), ("hanging", WorkerLost)],
)
async def test_failure_during_an_inference_is_reported(tpu, wrong, kind):
    async with InferenceClient(
        limits_for(wrong), kinds=(Kind.EDGETPU,), edge_tpu=EdgeTpu(tpu.library)
    ) as client:
        await client.load(COMPILED, tiny_models.sha256(COMPILED), Kind.EDGETPU)
        tpu.unplug() if wrong == "unplugged" else (tpu.folder / wrong).touch()
        with pytest.raises(kind):
            await run(client)


async def test_compiled_model_with_another_shape_is_not_used(tpu):
    """Filling its input would fail, or fill only a part."""

    async with FailoverClient(edge_tpu=tpu.preference()) as client:
        files = {
            Kind.TFLITE: file(tiny_models.read("dense_wide")),
            Kind.EDGETPU: file(COMPILED),
        }
        shape = (await take(client, files)).input.shape
        await until(lambda: "its file for the Edge TPU takes" in client.reason)
        assert client.in_use.kind is Kind.TFLITE
        assert str(shape) in client.reason


@pytest.mark.slow_cases
@pytest.mark.parametrize("wrong", ["unplugged", "failing", "hanging"])
async def test_processor_takes_over_until_the_edge_tpu_works_again(tpu, wrong):
    async with FailoverClient(limits_for(wrong), edge_tpu=tpu.preference()) as client:
        await take(client, same_width())
        await until_on_tpu(client)
        assert client.reason == ""
        assert client.in_use.kind is Kind.EDGETPU
        tpu.unplug() if wrong == "unplugged" else (tpu.folder / wrong).touch()
        for _ in range(20):
            np.testing.assert_allclose(await run(client), X + 1)
        assert client.reason
        tpu.plug_in() if wrong == "unplugged" else (tpu.folder / wrong).unlink()
        await until_on_tpu(client)
        assert client.reason == ""


async def test_edge_tpu_that_is_plugged_in_later_is_used(tpu):
    tpu.unplug()

    async with FailoverClient(edge_tpu=tpu.preference()) as client:
        info = await take(client, same_width())
        assert info.kind is Kind.TFLITE
        await until(lambda: client.reason == "no Edge TPU is plugged in")
        np.testing.assert_allclose(await run(client), X + 1)
        tpu.plug_in()
        await until_on_tpu(client)


async def test_version_without_a_compiled_model_runs_on_the_processor(tpu):
    async with FailoverClient(edge_tpu=tpu.preference()) as client:
        await take(client, same_width())
        await until_on_tpu(client)
        await take(client, {Kind.TFLITE: file(DENSE)})
        np.testing.assert_allclose(await run(client), tiny_models.dense(X), rtol=1e-6)
        assert client.reason == "the version has no file for the Edge TPU"
        await until(lambda: not find_accelerators()[0].obstacle())  # it is free for others


async def test_version_with_only_a_compiled_model_is_rejected(tpu):
    async with FailoverClient(edge_tpu=tpu.preference()) as client:
        with pytest.raises(ModelRejected, match="no file for the CPU"):
            await take(client, {Kind.EDGETPU: file(COMPILED)})


async def test_version_that_fails_its_sample_on_the_edge_tpu_stays_on_the_processor(tpu):
    tried = []

    async def differs(cpu, compiled, info):
        tried.append(info.kind)
        return "the sample differs"

    async with FailoverClient(edge_tpu=tpu.preference()) as client:
        await take(client, same_width(), differs)
        await until(lambda: client.reason == "the sample differs")
        for _ in range(20):
            np.testing.assert_allclose(await run(client), X + 1)
            await asyncio.sleep(0.01)
        assert tried == [Kind.EDGETPU]
        await take(client, same_width())
        await until_on_tpu(client)


async def test_exception_in_the_supervision_is_logged_and_retried(tpu, caplog):
    tried = []

    async def defective(cpu, compiled, info):
        tried.append(info.kind)
        raise ZeroDivisionError("a defect")

    async with FailoverClient(edge_tpu=tpu.preference()) as client:
        await take(client, same_width(), defective)
        await until(lambda: len(tried) > 1)
        assert client.reason == "unexpected error: ZeroDivisionError: a defect"
        np.testing.assert_allclose(await run(client), X + 1)
        await take(client, same_width())
        await until_on_tpu(client)
        assert client.reason == ""
    told = [record for record in caplog.records if record.exc_info]
    assert [record.exc_info[0] for record in told] == [ZeroDivisionError]


@pytest.mark.parametrize(
    ("files", "reason"),
    [({}, "has no file"), ({Kind.EDGETPU: file(DENSE)}, "was not compiled")],
)
async def test_edge_tpu_is_not_opened_without_a_file_for_it(tpu, files, reason):
    async with FailoverClient(edge_tpu=tpu.preference(TpuPriority.CAMERA)) as idle:
        await take(idle, {Kind.TFLITE: file(DENSE), **files})
        async with FailoverClient(edge_tpu=tpu.preference()) as client:
            await take(client, same_width())
            await until_on_tpu(client)
        assert reason in idle.reason
    assert tpu.opens() == ["2-1"]


async def test_new_version_is_loaded_without_opening_the_edge_tpu_again(tpu):
    async with FailoverClient(edge_tpu=tpu.preference()) as client:
        for _ in range(2):
            version = await client.prepare(same_width())
            client.use(version)
            await until_on_tpu(client)
        client.use(version)  # as when its fallback is dropped
        np.testing.assert_array_equal(await run(client), DOUBLED)
    assert tpu.opens() == ["2-1"]


@pytest.mark.slow
@pytest.mark.parametrize("priority", [TpuPriority.CAMERA, TpuPriority.MODEL])
async def test_model_with_priority_takes_the_edge_tpu_until_it_ends(tpu, priority):
    """Of two models with the same priority, the one that comes first in device.toml wins."""
    first = FailoverClient(edge_tpu=tpu.preference(priority))
    async with FailoverClient(edge_tpu=tpu.preference()) as second:
        await take(second, same_width())
        await until_on_tpu(second)
        async with first:
            await take(first, same_width())
            await until_on_tpu(first)
            for _ in range(10):
                np.testing.assert_array_equal(await run(first), DOUBLED)
                np.testing.assert_allclose(await run(second), X + 1)
                await asyncio.sleep(runner.RETRY_S)
            assert second.reason == f"{priority.name.lower()} has priority and uses USB 2-1"
            assert len(tpu.opens()) == 2
        await until_on_tpu(second)


@pytest.mark.slow
async def test_two_models_get_an_edge_tpu_each(tpu):
    tpu.plug_in("2-2")
    async with (
        FailoverClient(edge_tpu=tpu.preference(TpuPriority.NAMED, "usb:1")) as named,
        FailoverClient(edge_tpu=tpu.preference()) as other,
    ):
        for client in (named, other):
            await take(client, same_width())
            await until_on_tpu(client)
        np.testing.assert_array_equal(await run(named), DOUBLED)
    assert tpu.opens() == ["2-2", "2-1"]


@pytest.mark.slow
async def test_edge_tpu_that_another_program_has_taken_is_left_alone(tpu):
    async with FailoverClient(edge_tpu=tpu.preference()) as client:
        await take(client, same_width())
        await until_on_tpu(client)
        claim = tpu.claim_elsewhere()
        np.testing.assert_allclose(await run(client), X + 1)
        await until(lambda: client.reason == "another program uses USB 2-1")
        assert len(tpu.opens()) == 1
        claim.unlink()
        await until_on_tpu(client)


@pytest.mark.slow
async def test_failure_of_a_replaced_version_does_not_delay_the_next(tpu, monkeypatch):
    monkeypatch.setattr(runner, "RETRY_S", 2 * DEADLINE_S)
    monkeypatch.setattr(runner, "BACKOFF_MAX_S", 2 * DEADLINE_S)
    async with FailoverClient(edge_tpu=tpu.preference()) as client:
        newer = await client.prepare(same_width())

        async def fails_after_the_swap(*_):
            client.use(newer)
            raise InvokeFailed("the sample does not run")

        await take(client, same_width(), fails_after_the_swap)
        await until_on_tpu(client)


async def test_library_that_crashes_is_named_and_not_tried_again(tpu, caplog):
    (tpu.folder / "old").touch()
    async with FailoverClient(edge_tpu=tpu.preference()) as client:
        await take(client, same_width())
        await until(lambda: "install libedgetpu1-std" in client.reason)
        for _ in range(10):
            np.testing.assert_allclose(await run(client), X + 1)
            await asyncio.sleep(runner.RETRY_S)
    assert len(tpu.opens()) == 1
    assert "rejected" not in caplog.text


def test_missing_rights_and_device_files_are_named(tpu, monkeypatch):
    (stick,) = find_accelerators()
    assert stick.obstacle() == ""
    monkeypatch.setattr(os, "access", lambda *_: False)
    assert "this user may not open" in stick.obstacle()
    (tpu.folder / "dev/bus/usb/002/003").unlink()
    assert stick.obstacle().endswith(f"in a container, mount {tpu.folder}/dev/bus/usb")


def test_edge_tpus_are_found_by_usb_id_or_device_file(tpu):
    tpu.plug_in("1-1")
    (tpu.folder / "usb/1-1/idVendor").write_text("046d\n")
    (tpu.folder / "dev/apex_0").touch()
    pci = str(tpu.folder / "dev/apex_0")
    selected = {
        "": [pci, "USB 2-1"],
        "usb": ["USB 2-1"],
        "pci:0": [pci],
        ":1": ["USB 2-1"],
        "usb:1": [],
    }
    assert {name: list(map(str, find_accelerators(name))) for name in selected} == selected


def problems(client):
    return [f"{each.what}: {each.why}" for each in client.problems()]


@pytest.mark.slow
async def test_lost_edge_tpu_is_a_problem_also_after_a_restart(tpu, tmp_path):
    def client_in(state):
        client = FailoverClient(edge_tpu=tpu.preference())
        client.remember_edge_tpu(state)
        return client

    async with client_in(tmp_path) as client:
        await take(client, same_width())
        await until_on_tpu(client)
        assert not problems(client)
        tpu.unplug()
        await run(client)
        assert "runs on the CPU instead of the Edge TPU" in problems(client)[0]
    for state, is_problem in ((tmp_path, True), (tmp_path / "never had one", False)):
        async with client_in(state) as client:
            assert client.wants_compiled == is_problem
            await take(client, same_width())
            await until(lambda: client.reason == "no Edge TPU is plugged in")
            assert bool(problems(client)) == is_problem


async def test_refused_compiled_file_is_a_problem(tpu):
    async def wrong(*_):
        return "it has other weights"

    async with FailoverClient(edge_tpu=tpu.preference()) as client:
        await take(client, same_width(), wrong)
        await until(lambda: problems(client))
        assert problems(client)[0].endswith("it has other weights")
        await take(client, {Kind.TFLITE: file(DENSE)})
        assert not problems(client)


async def test_yielding_the_edge_tpu_to_another_model_is_no_problem(tpu):
    async with (
        FailoverClient(edge_tpu=tpu.preference(TpuPriority.CAMERA)) as first,
        FailoverClient(edge_tpu=tpu.preference()) as second,
    ):
        await take(first, same_width())
        await until_on_tpu(first)
        await take(second, same_width())
        await until(lambda: "has priority" in second.reason)
        assert not problems(second)


async def test_edge_tpu_applies_the_softmax_of_the_package(tpu):
    async with FailoverClient(edge_tpu=tpu.preference()) as client:
        client.use(await client.prepare(same_width(), options=ModelOptions(softmax=0)))
        await until(lambda: not client.reason)
        np.testing.assert_allclose(
            await run(client), np.exp(DOUBLED) / np.exp(DOUBLED).sum(), rtol=1e-5
        )


async def test_edge_tpu_applies_the_ranges_of_the_package(tpu):
    options = ModelOptions(ranges=(OutputRange(0, ((-3, 3),)),))
    async with FailoverClient(edge_tpu=tpu.preference()) as client:
        client.use(await client.prepare(same_width(), options=options))
        await until(lambda: not client.reason)
        np.testing.assert_array_equal(await run(client), DOUBLED.clip(-3, 3))
