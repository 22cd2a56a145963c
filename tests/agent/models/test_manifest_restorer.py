"""Two versions of a model that were published with the same counter: the whole fleet ends with one of them."""

import asyncio
import random

import pytest

from flockmq.cli.commands.model import publish as model_publish
from flockmq.cli.commands.model import show as model_show
from flockmq.cli.commands.model.publish import PublishSettings, publish
from flockmq.cli.commands.model.show import status
from flockmq.cli.connection.connect import Target
from flockmq.models.publishing import signing
from flockmq.models.publishing.history import remember
from flockmq.models.publishing.signing import SignedManifest
from flockmq_agent.contract.errors import ModelUnusable
from flockmq_agent.core.signed_documents import restorer
from flockmq_agent.core.signed_documents.history import ManifestHistory
from flockmq_agent.core.signed_documents.retained import FleetSnapshot
from flockmq_agent.core.signed_documents.signer import Signer
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.models.manifest import encode_manifest
from flockmq_agent.models.rollout.acceptance import (
    CounterConflictError,
    ManifestValidator,
    manifest_digest,
)
from flockmq_broker.base.runtime.wall_clock import wall_ms
from flockmq_broker.security.identity.member import WallClockReading
from flockmq_broker.security.signing.model_envelope import write_envelope
from flockmq_broker.server.links.link import Neighbour
from tests.agent.models.devices import one, running, state
from tests.agent.models.follow import OTHER, SITE, good, payload, rivals
from tests.agent.models.manifests import MADE_MS, manifest
from tests.support.waiting import until

TOPIC = "flock/v1/town/model/forecast"


class Device:
    """A device with its accepted manifest and the retained one."""

    def __init__(self, path):
        self._path = path
        self.stands = (0, b"")
        """Clock and manifest. For equal counters, the newer is retained."""
        self.protect = b""
        self.puts_back = None
        self.boot()

    def boot(self):
        memory = ManifestHistory(self._path, lambda _: False)
        moment = WallClockReading(MADE_MS, synchronised=True)
        kinds = (Kind.TFLITE,)
        self._acceptance = ManifestValidator(
            TOPIC, None, memory, lambda: moment, kinds, unsigned=True
        )

    def hear(self, stands):
        if stands <= self.stands:
            return
        self.stands, self.puts_back = stands, None
        try:
            self.protect = self._acceptance.accept(stands[1]).payload
        except CounterConflictError as conflict:
            self.puts_back = conflict.other.payload if conflict.other else None


@pytest.mark.parametrize("seed", range(8))
def test_fleet_agrees_on_one_version_in_any_order_of_arrival(tmp_path, seed):
    chance = random.Random(seed)
    devices = [Device(tmp_path / f"{number}") for number in range(4)]
    clock = 0
    for number in range(3):  # each on its side of a partition, or at the same time
        clock += 1
        payload = write_envelope(encode_manifest(manifest(version=f"{seed}-{number}")))
        for device in chance.sample(devices, 2):
            device.hear((clock, payload))
    for device in chance.sample(devices, 2):
        device.boot()
    for _ in range(10):
        newest = max(device.stands for device in devices)
        for device in devices:
            device.hear(newest)
        if not any(device.puts_back for device in devices):
            break
        for device in devices:
            if device.puts_back:
                clock += 1
                device.hear((clock, device.puts_back))
    else:
        pytest.fail("it never rests")
    assert {device.protect for device in devices} == {newest[1]}


@pytest.mark.slow
async def test_operator_who_loses_a_counter_conflict_sees_the_winning_version(
    tmp_path, monkeypatch
):
    models = tmp_path / "models"
    counts, late = payload(good(models, "1"), 1), good(models, "2", OTHER)
    days, empty_fleet = 1, FleetSnapshot(SITE, "a", {})
    for made_ms in range(wall_ms(), 0, -1):  # until the late manifest loses by its digest
        monkeypatch.setattr(signing, "wall_ms", lambda made_ms=made_ms: made_ms)
        signed = signing.sign_package(late, None, {}, empty_fleet, Signer(None, {}), days)
        if manifest_digest(signed.payload) < manifest_digest(counts):
            break
    asked = model_publish.fetch_retained

    async def ask_before(at, filters):
        return (await asked(at, filters))._replace(retained={})

    monkeypatch.setattr(model_publish, "fetch_retained", ask_before)

    async def story():
        async with one(tmp_path, "a", models=models) as (a, at):
            await a.publish_model(counts)
            await until(running(a, "1"), "version 1")
            with pytest.raises(
                ModelUnusable,
                match="version 1 of occupancy was published at the same time by someone else",
            ):
                await asyncio.to_thread(
                    publish, str(models / "occupancy-2"), at, PublishSettings(days, upload=False)
                )

    await story()


def test_status_shows_the_current_version_and_the_own_one_that_it_replaced(
    tmp_path, monkeypatch, capsys
):
    current, own = manifest(version="theirs", counter=5), manifest(version="ours", counter=5)
    told = FleetSnapshot("town", "a", {TOPIC: b"as it travels"})
    monkeypatch.setattr(model_show, "fetch_retained", lambda *_: asyncio.sleep(0, told))
    monkeypatch.setattr(
        model_show, "read_signed_manifest", lambda *_: SignedManifest(current, "operator lab")
    )
    for published, gave_way in ((current, False), (own, True)):
        remember(tmp_path, published, encode_manifest(published), None)
        status(Target("127.0.0.1", 1, identity=tmp_path), "forecast")
        said = capsys.readouterr().out
        assert ("version theirs is current, counter 5, signed by operator lab" in said) is gave_way
        assert ("it replaced version ours, which" in said) is gave_way


@pytest.mark.slow
async def test_devices_with_different_versions_agree_once_they_are_linked(tmp_path, monkeypatch):
    monkeypatch.setattr(restorer, "PAUSE_S", 0.001)
    models = tmp_path / "models"
    counts, other = rivals(good(models, "1"), good(models, "2", OTHER), 1)

    async with (
        one(tmp_path, "a", models=models) as (a, _),
        one(tmp_path, "b", models=models) as (b, at),
    ):
        await a.publish_model(counts)
        await until(running(a, "1"), "version 1")
        await b.publish_model(other)
        await until(running(b, "2"), "version 2")
        a.node.dial(Neighbour("b", at.host, at.port))
        await until(running(b, "1"), "that both run version 1")
        assert state(a)["version"] == "1"
        topic = f"flock/v1/{a.world.site}/model/occupancy"
        for each in (a, b):
            await until(lambda e=each: e.node.retained_value(topic) == counts, "it stands")
        loss = "version 2 of occupancy from a program lost a conflict with version 1"
        await until(lambda: loss in str(b.report()["problems"]), "the loss in the status")
