"""Real devices with certificates, and the command."""

import asyncio
import json
import os
import signal
import subprocess
from contextlib import AsyncExitStack
from pathlib import Path

import msgspec
import pytest

from flockmq.device import Device
from flockmq.features.learning.refit import fitter_process, service
from flockmq.features.learning.refit.classifier import version_id
from flockmq.features.learning.refit.messages import (
    SERVICE,
    AddressedRequest,
    Count,
    Reply,
    Request,
)
from flockmq.features.learning.refit.part import RefitPart
from flockmq_agent.core.config.device_config import load
from flockmq_agent.core.signed_documents.signer import Signer
from flockmq_broker.api.runtime import wall_ms
from flockmq_broker.security.identity.member import Role
from flockmq_broker.security.signing.model_key import ModelKey
from tests.broker.security.identity.fleet import FleetIdentities
from tests.features.learning.refit.classifiers import onnx, package, pictures, tflite
from tests.features.learning.refit.virtual_devices import keep_answers
from tests.support.paths import ROOT
from tests.support.program import output_of, run_cli
from tests.support.waiting import until

pytestmark = pytest.mark.slow

CAMERA = '[model]\nname = "small"\ninputs.image = { pictures = "local/snapshot" }\n'
KEEPS = '[ask]\nteacher = "large"\nkeep_answers = 200\n'


class Fleet:
    """Cameras that are linked to the first one."""

    def __init__(self, folder, stack):
        self.folder, self._stack = folder, stack
        self.identities = FleetIdentities(folder, now_ms=wall_ms())
        self.desk = self.identities.join("desk", Role.OPERATOR)
        compiled = (ROOT / "tests/data/models/unknown_operator.tflite").read_bytes()
        self.small = package(folder, tflite("uint8"), compiled)
        self.devices = {}

    async def start(self, **answers):
        """Start devices with these numbers of answers, None for one without the key, and publish the model."""
        for seed, (name, count) in enumerate(answers.items()):
            text = f'device = "{name}"\nstate = "{self.folder}/state-{name}"\n[broker]\nport = 0\n{CAMERA}'
            text += (
                f'[tls]\nidentity = "{self.identities.join(name)}"\nhost = "127.0.0.1"\nport = 0\n'
            )
            if self.devices:
                text += f'[[neighbour]]\nname = "a"\nhost = "127.0.0.1:{self.port}"\n'
            if count is not None:
                text += KEEPS
                keep_answers(
                    self.folder / f"state-{name}", self.small.draft, *pictures(count, seed)
                )
            path = self.folder / f"{name}.toml"
            path.write_text(text)
            self.devices[name] = await self._stack.enter_async_context(Device(load(path)))
        await self.run("publish", "small-1", "--wait-for", len(answers))

    @property
    def port(self):
        return self.devices["a"].node.link_port

    async def run(self, *words, runner=output_of):
        options = "-p", self.port, "--identity", self.desk
        return await asyncio.to_thread(runner, "model", *words, *options, cwd=self.folder)

    def signed(self, request, kind="refit", identity=None, device="a", via="a"):
        addressed = AddressedRequest(
            site="home", name="small", made_ms=wall_ms(), device=device, via=via, request=request
        )
        return Signer(identity or self.desk, {}).sign_as(
            kind, msgspec.json.encode(addressed), wall_ms()
        )

    async def call(self, payload):
        """Call `a` as one of its programs."""
        reply = await self.devices["a"]._inference.calls.call("a", SERVICE, payload, timeout=60)
        return msgspec.json.decode(reply, type=Reply)

    async def begin(self):
        """Let `a` count its examples, and return the session and the fitter's process."""
        served = self.devices["a"]._parts.require(RefitPart)._service
        before, session = served._process, (await self.call(self.signed(Request()))).session
        assert (
            await self.call(self.signed(Request(session, 0, Count(version_id(self.small.draft)))))
            == Reply()
        )
        await until(lambda: served._process not in {None, before}, "a fitter")
        return session, served._process._process

    async def result(self, session):
        while not (
            (reply := await self.call(self.signed(Request(session)))).result or reply.refused
        ):
            pass
        return reply


@pytest.fixture
async def fleet(tmp_path):
    async with AsyncExitStack() as stack:
        yield Fleet(tmp_path, stack)


@pytest.fixture
def usual_priority(monkeypatch):
    """Let fitters compete for the CPU, since other tests may leave no idle time."""
    monkeypatch.setattr(fitter_process, "lower_priority", lambda *_, **__: None)


@pytest.mark.long
async def test_operator_refits_publishes_and_rolls_back(fleet, usual_priority):
    await fleet.start(a=None, b=70, c=70, d=3)

    done = await fleet.run("refit", "small-1", "--version", "2", "--json", runner=run_cli)

    assert "a is left out: it keeps no examples" in done.err
    assert "d is left out: it has too few usable examples (3 of 10); it keeps a" in done.err
    assert "nothing protects against one that lies" in done.err
    assert "compile its TFLite file" in done.err
    devices = json.loads(done.out)["devices"]
    assert {name: each["improved"] for name, each in devices.items()} == {"b": True, "c": True}
    await fleet.run("publish", "small-2", "--wait-for", 4)

    for name, sentence in (
        ("small-1", "its answers are for version 2"),
        ("small-2", "another version (70)"),
    ):
        again = await fleet.run("refit", name, "--version", "3", runner=run_cli)
        assert sentence in again.out and "nothing was written" in again.err
    assert not (fleet.folder / "small-3").exists()
    await fleet.run("rollback", "small")
    await until(
        lambda: fleet.devices["b"].report()["models"]["small"]["version"] == "1", "version 1"
    )


@pytest.mark.long
async def test_largest_change_crosses_a_link(fleet, usual_priority):
    fleet.small = package(fleet.folder, onnx("wide"))
    await fleet.start(a=None, b=110)

    assert "refitting 4 of 4 classes" in await fleet.run("refit", "small-1", "--version", "2")


async def test_only_an_operators_request_for_these_devices_is_accepted(fleet):
    await fleet.start(a=0)
    (fleet.folder / "other").mkdir()
    stranger = FleetIdentities(fleet.folder / "other", now_ms=wall_ms()).join("desk", Role.OPERATOR)
    genuine = fleet.signed(Request())
    assert (await fleet.call(genuine)).session
    unsigned = msgspec.json.encode({"manifest": json.loads(genuine)["manifest"]})

    for payload, reason in (
        (b"{}", "unreadable"),
        (unsigned, "unsigned"),
        (fleet.signed(Request(), identity=stranger), "wrong signature"),
        (fleet.signed(Request(), kind="model"), "wrong signature"),
        (genuine.replace(b'"via":"a"', b'"via":"b"'), "wrong signature"),
        (fleet.signed(Request(), device="b"), "for other devices"),
        (fleet.signed(Request(), via="b"), "for other devices"),
    ):
        reply = await fleet.call(payload)
        assert reason in reply.refused and not reply.session

    ModelKey(fleet.desk, wall_ms()).rotate(wall_ms())
    await fleet.run("publish", "small-1")
    assert "replaced key" in (await fleet.call(genuine)).refused
    fleet.devices["a"]._inference._tls.trust.adopt_revocations(fleet.identities.revoke("desk"))
    assert "operator revoked" in (await fleet.call(fleet.signed(Request()))).refused


@pytest.mark.long
async def test_new_refit_replaces_the_last_whose_requests_are_then_refused(fleet, usual_priority):
    await fleet.start(a=20)
    first, process = await fleet.begin()
    assert (await fleet.result(first)).result.examples == 20

    second, _ = await fleet.begin()

    assert (await fleet.result(second)).result.examples == 20
    await until(process.poll, "the end of the first fitter")
    replayed = fleet.signed(Request(first, 0, Count(version_id(fleet.small.draft))))
    assert "another refit has begun" in (await fleet.call(replayed)).refused


async def test_fitter_yields_to_all_other_processes(fleet, monkeypatch):
    monkeypatch.setattr(service, "STARVED_S", 600.0)
    await fleet.start(a=20)
    _, process = await fleet.begin()

    assert os.sched_getscheduler(process.pid) == os.SCHED_IDLE
    assert os.getsid(process.pid) == os.getsid(0)
    assert Path(f"/proc/{process.pid}/oom_score_adj").read_text() == "1000\n"  # noqa: ASYNC240 - it does not block


async def test_fitter_without_idle_time_gets_a_share_of_the_cpu(fleet, monkeypatch):
    priorities, lower = [], fitter_process.lower_priority

    def stop_if_idle(pid, **options):
        """Imitate busy cores, and let the other fitter compete with the tests at their priority."""
        if options["is_idle_only"]:
            os.kill(pid, signal.SIGSTOP)
        with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as probe:
            lower(probe.pid, **options)
            priorities.append(os.sched_getscheduler(probe.pid))

    monkeypatch.setattr(fitter_process, "lower_priority", stop_if_idle)
    monkeypatch.setattr(service, "STARVED_S", 0.2)
    await fleet.start(a=20)

    session, _ = await fleet.begin()

    assert (await fleet.result(session)).result.examples == 20
    assert priorities == [os.SCHED_IDLE, os.SCHED_BATCH]


async def test_end_of_the_fitter_costs_only_the_refit_and_it_ends_with_the_device(
    fleet, usual_priority
):
    await fleet.start(a=20)
    session, process = await fleet.begin()

    process.kill()

    assert "its fitting process has exited" in (await fleet.result(session)).refused
    _, process = await fleet.begin()
    await fleet.devices["a"].stop()
    await until(process.poll, "the end of the fitter")
