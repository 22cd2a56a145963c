"""Inference on an Edge TPU, with a stand-in for its library that is built from C: opening, losing and regaining it."""

import asyncio
import shutil

import numpy as np
import pytest

from flockmq_agent.core.interfaces.backend import InvokeFailed, ModelRejected, RuntimeUnavailable
from flockmq_agent.inference.engine import failover_client
from flockmq_agent.inference.engine.failover_client import FailoverClient, ModelFile
from flockmq_agent.inference.engine.inference_client import InferenceClient
from flockmq_agent.inference.engine.limits import InferenceLimits
from flockmq_agent.inference.engine.model_kinds import Kind
from flockmq_agent.inference.engine.results import WorkerLost
from flockmq_agent.inference.engine.runtimes.edgetpu import (
    LIBRARY,
    EdgeTpu,
    library_problem,
    plugged_in,
)
from tests.agent.inference.engine import tiny_models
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
    async with client_for(tpu[0]) as client:
        info = await client.load(COMPILED, tiny_models.sha256(COMPILED), Kind.EDGETPU)
        assert info.kind is Kind.EDGETPU
        assert tpu[0].library in info.runtime
        np.testing.assert_array_equal(await run(client), DOUBLED)


def test_library_for_another_processor_is_not_reported_as_missing(tmp_path):
    library = tmp_path / "libedgetpu.so.1"
    library.write_bytes(b"\x7fELF\x01\x01\x01" + bytes(57))  # of 32 bits, and no more than a header
    assert "cannot be loaded" in library_problem(str(library))


async def test_missing_library_is_reported():
    with pytest.raises(RuntimeUnavailable, match=r"libedgetpu-none\.so is not installed"):
        await client_for(EdgeTpu("libedgetpu-none.so")).start()


async def test_missing_edge_tpu_is_reported(tpu):
    (tpu[1] / "unplugged").touch()

    with pytest.raises(RuntimeUnavailable, match="no Edge TPU: it cannot be opened"):
        await client_for(tpu[0]).start()


async def test_compiled_model_without_the_delegate_is_rejected():
    async with InferenceClient() as client:
        with pytest.raises(ModelRejected, match="edgetpu-custom-op"):
            await client.load(COMPILED, tiny_models.sha256(COMPILED))


@pytest.mark.parametrize(
    ("wrong", "kind"),
    [("unplugged", WorkerLost), ("failing", InvokeFailed), ("hanging", WorkerLost)],
)
async def test_failure_during_an_inference_is_reported(tpu, wrong, kind):
    async with InferenceClient(limits_for(wrong), kinds=(Kind.EDGETPU,), edge_tpu=tpu[0]) as client:
        await client.load(COMPILED, tiny_models.sha256(COMPILED), Kind.EDGETPU)
        (tpu[1] / wrong).touch()
        with pytest.raises(kind):
            await run(client)


async def test_compiled_model_with_another_shape_is_not_used(tpu):
    """Filling its input would fail, or fill only a part."""

    async with FailoverClient(edge_tpu=tpu[0], always=True) as client:
        files = {
            Kind.TFLITE: file(tiny_models.read("dense_wide")),
            Kind.EDGETPU: file(COMPILED),
        }
        shape = (await take(client, files)).input.shape
        await until(lambda: "its file for the Edge TPU has the shapes" in client.reason)
        assert client.in_use.kind is Kind.TFLITE
        assert str(shape) in client.reason


@pytest.mark.parametrize("wrong", ["unplugged", "failing", "hanging"])
async def test_processor_takes_over_until_the_edge_tpu_works_again(tpu, wrong, monkeypatch):
    monkeypatch.setattr(failover_client, "TPU_RETRY_S", 0.1)
    monkeypatch.setattr(failover_client, "OPEN_BACKOFF_S", 0.3)

    async with FailoverClient(limits_for(wrong), edge_tpu=tpu[0], always=True) as client:
        await take(client, same_width())
        await until_on_tpu(client)
        assert client.reason == ""
        assert client.in_use.kind is Kind.EDGETPU
        (tpu[1] / wrong).touch()
        for _ in range(20):
            np.testing.assert_allclose(await run(client), X + 1)
        assert client.reason
        (tpu[1] / wrong).unlink()
        await until_on_tpu(client)
        assert client.reason == ""


async def test_edge_tpu_that_is_plugged_in_later_is_used(tpu, monkeypatch):
    monkeypatch.setattr(failover_client, "TPU_RETRY_S", 0.1)
    (tpu[1] / "unplugged").touch()

    async with FailoverClient(edge_tpu=tpu[0], always=True) as client:
        info = await take(client, same_width())
        assert info.kind is Kind.TFLITE
        await until(lambda: "cannot be opened" in client.reason)
        np.testing.assert_allclose(await run(client), X + 1)
        (tpu[1] / "unplugged").unlink()
        await until_on_tpu(client)


async def test_version_without_a_compiled_model_runs_on_the_processor(tpu, monkeypatch):
    monkeypatch.setattr(failover_client, "TPU_RETRY_S", 0.1)

    async with FailoverClient(edge_tpu=tpu[0], always=True) as client:
        await take(client, same_width())
        await until_on_tpu(client)
        await take(client, {Kind.TFLITE: file(DENSE)})
        np.testing.assert_allclose(await run(client), tiny_models.dense(X), rtol=1e-6)
        assert client.reason == "the version has no file for the Edge TPU"


async def test_version_with_only_a_compiled_model_is_rejected(tpu):
    async with FailoverClient(edge_tpu=tpu[0], always=True) as client:
        with pytest.raises(ModelRejected, match="no file for the CPU"):
            await take(client, {Kind.EDGETPU: file(COMPILED)})


async def test_version_that_fails_its_sample_on_the_edge_tpu_stays_on_the_processor(
    tpu, monkeypatch
):
    monkeypatch.setattr(failover_client, "TPU_RETRY_S", 0.05)
    tried = []

    async def differs(client, info):
        tried.append(info.kind)
        return "the sample differs"

    async with FailoverClient(edge_tpu=tpu[0], always=True) as client:
        await take(client, same_width(), differs)
        await until(lambda: client.reason == "the sample differs")
        for _ in range(20):
            np.testing.assert_allclose(await run(client), X + 1)
            await asyncio.sleep(0.01)
        assert tried == [Kind.EDGETPU]
        await take(client, same_width())
        await until_on_tpu(client)


async def test_exception_in_the_supervision_is_logged_and_retried(tpu, monkeypatch, caplog):
    monkeypatch.setattr(failover_client, "TPU_RETRY_S", 0.05)
    tried = []

    async def defective(client, info):
        tried.append(info.kind)
        raise ZeroDivisionError("a defect")

    async with FailoverClient(edge_tpu=tpu[0], always=True) as client:
        await take(client, same_width(), defective)
        await until(lambda: len(tried) > 1)
        assert client.reason == "unexpected error: ZeroDivisionError: a defect"
        np.testing.assert_allclose(await run(client), X + 1)
        await take(client, same_width())
        await until_on_tpu(client)
        assert client.reason == ""
    told = [record for record in caplog.records if record.exc_info]
    assert [record.exc_info[0] for record in told] == [ZeroDivisionError]


async def test_edge_tpu_is_not_opened_when_none_is_plugged_in(monkeypatch):
    monkeypatch.setattr(failover_client, "plugged_in", lambda: "")

    async with FailoverClient(edge_tpu=EdgeTpu(LIBRARY)) as client:
        await until(lambda: client.reason == "no Edge TPU is plugged in")
        assert client._tpu is None


def test_edge_tpu_is_found_by_usb_id_or_device_file(tmp_path):
    usb, devices = tmp_path / "usb", tmp_path / "dev"
    for name, vendor, product in (("1-1", "046d", "c52b"), ("2-1", "18d1", "9302")):
        (usb / name).mkdir(parents=True)
        (usb / name / "idVendor").write_text(f"{vendor}\n")
        (usb / name / "idProduct").write_text(f"{product}\n")
    devices.mkdir()
    assert plugged_in(usb, devices) == "USB 2-1"
    shutil.rmtree(usb / "2-1")
    assert plugged_in(usb, devices) == ""
    (devices / "apex_0").touch()
    assert plugged_in(usb, devices) == str(devices / "apex_0")
