"""What others ask a device must not harm it: its versions, and the worker that runs them."""

import asyncio
from contextlib import nullcontext
from types import SimpleNamespace

import msgspec
import pytest

from flockmq.features.offloading.service import OffloadManager
from flockmq.features.offloading.serving import second_worker
from flockmq.features.offloading.serving.second_worker import SecondWorker
from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.contract.messages import Offer, Resources
from flockmq_agent.core.config.device_config import load
from flockmq_agent.core.interfaces.backend import InvokeFailed, OutputNotFinite
from flockmq_agent.core.optional_names.offloading import (
    AskConfig,
    PrivacyConfig,
    ShareConfig,
    sharing_problem,
)
from flockmq_agent.engine.failover_client import FailoverClient
from flockmq_agent.engine.runtimes.onnx import GPU
from flockmq_agent.inference.part import InferencePart
from tests.support.waiting import until


@pytest.mark.parametrize(
    ("guests", "error", "failures"),
    [
        (True, OutputNotFinite("infinity"), 0),
        (True, InvokeFailed("a defect"), 1),
        (False, OutputNotFinite("infinity"), 1),
    ],
)
async def test_extreme_input_of_others_does_not_roll_a_version_back(guests, error, failures):
    async def infer_filled(fill, stream, pixels_for):
        raise error

    client, counted = FailoverClient(foreign_inputs=guests), []
    worker = SimpleNamespace(infer_filled=infer_filled, streams=False)
    client.use(SimpleNamespace(client=worker, compiled=None, info=worker))
    client.watcher = SimpleNamespace(add_failure=counted.append)
    with pytest.raises(InvokeFailed):
        await client.infer_filled(None)
    assert len(counted) == failures


async def test_second_worker_follows_new_manifests_and_survives_a_lack_of_resources(monkeypatch):
    monkeypatch.setattr(second_worker, "CHECK_S", 0)
    monkeypatch.setattr(second_worker, "RETRY_S", 0)

    def accepted(variant, version):
        manifest = SimpleNamespace(name="m", version=version, deltas=(), runs_like=lambda _: True)
        return SimpleNamespace(variant=variant, manifest=manifest)

    problems, main = [OSError("no processes left")], [accepted("file", "1")]
    client = SimpleNamespace(use=lambda _: None)
    second = SecondWorker(client, None, lambda: main[0])

    async def load(wanted, late_tries):
        if problems:
            raise problems.pop()

    second._load = load
    running = asyncio.ensure_future(second.run())
    await until(lambda: second.running, "the first version")
    main[0] = accepted("file", "2")
    await until(lambda: second.running.manifest.version == "2", "the same file as 2")
    running.cancel()


def test_unsigned_versions_of_others_models_do_not_open_the_own_one():
    """`unsigned` in [share] is for the models that only [share] names."""
    tables = SimpleNamespace(
        model=SimpleNamespace(name="own", unsigned=False),
        share=SimpleNamespace(unsigned=True),
        site="site",
    )
    device = SimpleNamespace(
        _config=tables,
        _tls=None,
        _trust=None,
        _documents=SimpleNamespace(history=None),
        _moment=None,
        unsigned_models=set(),
    )
    unsigned = [InferencePart._rules(device, name, "")._unsigned for name in ("own", "other")]
    assert unsigned == [False, True]


def test_stage_whose_name_is_too_long_is_explained():
    """Its state is published as `{model}-{stage}`."""
    ask = AskConfig(stages=("s" * 25,))
    assert "shorten" in sharing_problem(None, ask, "forecaster")
    assert not sharing_problem(None, ask, "f")


@pytest.mark.parametrize(
    ("runtime", "accelerators"),
    [
        ("libedgetpu.so.1 in ai_edge_litert", ("Edge TPU",)),
        (f"onnxruntime {GPU}", ("GPU",)),
        ("ai_edge_litert", ()),
    ],
)
def test_other_devices_can_read_the_offers_of_a_device_with_an_accelerator(runtime, accelerators):
    served = SimpleNamespace(
        name="m", runtime=runtime, offer=lambda: Offer("0" * 64, "m", "1", 1.0, 0)
    )
    plain = Resources(cpu_percent=0, rss_mb=0, loop_lag_ms=0, temperature_c=None, at_ms=0)
    offered = OffloadManager.add_offers(SimpleNamespace(_served=[served], _main_name="m"), plain)
    read = msgspec.json.decode(msgspec.json.encode(offered), type=Resources)
    assert read.serves == (served.offer(),)
    assert read.accelerators == accelerators


def test_model_and_stage_with_the_same_status_name_are_refused():
    for share, ask, model in (
        (ShareConfig(models=("a-b", "a/b")), None, None),
        (ShareConfig(models=("a/b",)), None, "a-b"),
        (ShareConfig(models=("a-b",)), AskConfig(stages=("b",)), "a"),
    ):
        assert "cannot run both a" in sharing_problem(share, ask, model)
    assert not sharing_problem(ShareConfig(models=("a", "a/b")), AskConfig(stages=("b",)), "a")


def test_votes_on_answers_to_noisy_inputs_are_refused():
    """Each device would get other noise, and honest ones would seem to be wrong."""
    ask = AskConfig(voters=3, privacy=PrivacyConfig())
    assert "voters" in sharing_problem(None, ask, "m")


def test_programs_can_use_grpc_on_a_device_that_only_asks(tmp_path):
    path = tmp_path / "device.toml"
    for table, fine in (("[ask]", True), ("", False)):
        path.write_text(f'device = "a"\n{table}\n[http]\ngrpc_port = 8001\n')
        with nullcontext() if fine else pytest.raises(ConfigError, match="grpc_port"):
            load(path)
