"""Uploads of a version by an operator to a connected device: complete, or refused with one line."""

import asyncio
from types import SimpleNamespace

import msgspec
import pytest

from flockmq.cli.commands.model.show import list_models
from flockmq.models.packing.deltas import add_deltas, make_deltas
from flockmq.models.publishing import device_calls
from flockmq.models.publishing import upload as model_upload
from flockmq.models.publishing.upload import UploadResult, upload
from flockmq_agent.contract.errors import NoDevice
from flockmq_agent.core.config.device_config import NeighbourConfig
from flockmq_agent.core.signed_documents.retained import fetch_retained, publish_retained
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.models.errors import ContentStoreFullError
from flockmq_agent.models.file_digests import digests_of
from flockmq_agent.models.manifest import Variant, read_manifest
from flockmq_agent.models.packages.package import read_package, write_package
from flockmq_agent.models.rollout import upload_receiver as handover_module
from flockmq_agent.models.rollout.upload_receiver import (
    SERVICE,
    OfferReply,
    UploadReceiver,
)
from flockmq_agent.models.transfer.chunks import encode_chunk, transfer_id
from flockmq_agent.models.transfer.transfers import Transfers
from flockmq_broker.security.signing.model_envelope import manifest_in, read_envelope
from flockmq_broker.services.rpc.calls import Request, RpcEndpoint
from flockmq_broker.topics.topic_names import chunk_topic
from tests.agent.models.devices import one, running, state
from tests.agent.models.follow import DATA, SITE, TOPIC, good, payload
from tests.agent.models.manifests import CROSSING, stage
from tests.broker.node.fleet import start
from tests.support.waiting import DEADLINE_S, until

BIG = bytes(range(256)) * 2_000
"""A file that no device here runs; it is stored for others."""


def on_the_desk(directory, version="1", file="dense.tflite", *, base=None, big=True):
    """Write a package with two variants that no device has."""
    made = good(directory, version, (DATA / file).read_bytes())
    folder = directory / f"occupancy-{version}"
    contents = {Kind.TFLITE: (DATA / file).read_bytes()}
    if big:
        contents[Kind.EDGETPU] = BIG
    variants = tuple(
        Variant(kind=kind, content=digests_of(data)) for kind, data in contents.items()
    )
    made = msgspec.structs.replace(made, variants=variants)
    tried = make_deltas(made, contents, [base] if base else [])
    made, deltas = add_deltas(made, tried)
    write_package(folder, made, contents, deltas)
    return read_package(folder)


def signed(found, counter):
    """Return its manifest, encoded for publishing and decoded."""
    sent = payload(found.draft, counter)
    return sent, read_manifest(manifest_in(read_envelope(sent)))


def store_of(each):
    return each._inference.models.library._store


def transfers_of(each):
    return each._inference.models.library._transfers


async def offer(calls, sent):
    return msgspec.json.decode(await calls.call("a", SERVICE, sent), type=OfferReply)


def to(name, at):
    return NeighbourConfig(name=name, host=at.host, port=at.port)


async def give(at, found, counter=1):
    """Upload a package."""
    sent, manifest = signed(found, counter)
    async with asyncio.timeout(DEADLINE_S):
        return await upload(
            at, await fetch_retained(at, ["flock/v1/+/status/+"]), sent, manifest, found
        )


@pytest.mark.slow
async def test_new_package_is_uploaded_to_one_device_and_then_used(tmp_path):
    found = on_the_desk(tmp_path / "desk")

    async with one(tmp_path) as (a, at):
        sent = await give(at, found)
        sizes = [variant.content.size_bytes for variant in found.draft.variants]
        assert sent == UploadResult("a", sum(sizes))
        assert all(store_of(a).holds(sha256) for sha256 in found.files)
        assert (await give(at, found)).sent_bytes == 0
        await publish_retained(at, TOPIC, signed(found, 1)[0])
        await until(running(a, "1"), "version 1")


@pytest.mark.slow
async def test_only_missing_files_and_deltas_are_uploaded(tmp_path):
    first = on_the_desk(tmp_path / "desk", big=True)
    changed = bytearray(BIG)
    changed[1_000:1_100] = bytes(100)

    async with one(tmp_path) as (a, at):
        await give(at, first)
        second = on_the_desk(tmp_path / "desk", "2", base=first)
        contents = {Kind.TFLITE: second.read(Kind.TFLITE), Kind.EDGETPU: bytes(changed)}
        variants = tuple(Variant(kind=k, content=digests_of(d)) for k, d in contents.items())
        made = msgspec.structs.replace(second.draft, version="2", variants=variants, deltas=())
        made, deltas = add_deltas(made, make_deltas(made, contents, [first]))
        write_package(tmp_path / "desk" / "2", made, contents, deltas)
        (delta,) = made.deltas
        done = await give(at, read_package(tmp_path / "desk" / "2"), 2)
        assert done == UploadResult("a", delta.content.size_bytes)
        assert store_of(a).read(digests_of(bytes(changed)).sha256) == changed


@pytest.mark.long
async def test_files_of_stages_reach_a_device_that_asks_for_them(tmp_path):
    """It is two links away from the device that got them, and runs none of them before."""
    whole = on_the_desk(tmp_path / "desk", big=False)
    taken, given = whole.draft.inputs[0], whole.draft.outputs[0]
    stages = (stage("see", taken, CROSSING), stage("tell", CROSSING, given))
    made = msgspec.structs.replace(whole.draft, stages=stages)
    files = {each.id: each.name.encode() for each in stages}
    write_package(whole.folder, made, {Kind.TFLITE: whole.read(Kind.TFLITE)}, stages=files)
    found = read_package(whole.folder)

    async with (
        one(tmp_path) as (a, at_a),
        one(tmp_path, "b", neighbours=(to("a", at_a),), follows=None) as (_, at_b),
        one(tmp_path, "c", neighbours=(to("b", at_b),)) as (c, _),
    ):
        await give(at_a, found)
        assert all(store_of(a).holds(sha256) for sha256 in files)
        await publish_retained(at_a, TOPIC, signed(found, 1)[0])
        await until(running(c, "1"), "version 1")
        assert not store_of(c).holds(stages[1].id)
        library = c._inference.models.library
        assert await library.read(stages[1].variants[0].content) == b"tell"


@pytest.mark.slow
async def test_interrupted_upload_continues(tmp_path, monkeypatch):
    found = on_the_desk(tmp_path / "desk")
    content = found.draft.variant(Kind.EDGETPU).content

    async with one(tmp_path) as (a, at):
        half = asyncio.Event()
        on_chunk = Transfers._on_chunk

        def received(transfers, pull, *chunk):
            on_chunk(transfers, pull, *chunk)
            if pull.puller.content == content and pull.puller.have.bit_count() > content.count // 2:
                half.set()

        with monkeypatch.context() as patch:
            patch.setattr(Transfers, "_on_chunk", received)
            patch.setattr(model_upload, "WINDOW_MAX", 1)
            giving = asyncio.create_task(give(at, found))
            await half.wait()
            giving.cancel()
            await asyncio.gather(giving, return_exceptions=True)
        assert not store_of(a).holds(content.sha256)
        again = await give(at, found)
        assert 0 < again.sent_bytes < 0.6 * content.size_bytes
        assert store_of(a).read(content.sha256) == BIG


@pytest.mark.slow_cases
@pytest.mark.parametrize("why", ["unsigned", "expired", "lower counter", "another model's"])
async def test_files_of_a_refused_manifest_are_not_stored(tmp_path, why):
    found = on_the_desk(tmp_path / "desk")

    async with one(tmp_path, unsigned=why != "unsigned") as (a, at):
        sent, manifest = signed(found, 3)
        if why == "expired":
            sent = payload(found.draft, 3, life_ms=-500)
        elif why == "lower counter":
            await publish_retained(at, TOPIC, payload(found.draft, 4))
            await until(lambda: state(a), "the higher one")
        elif why == "another model's":
            sent = payload(msgspec.structs.replace(found.draft, name="other"), 3)
        told = await fetch_retained(at, [])
        with pytest.raises(NoDevice, match=f"a refuses the version: {why}"):
            await upload(at, told, sent, manifest, found)
        assert not any(store_of(a).holds(content.sha256) for content in manifest.contents)


@pytest.mark.slow
async def test_wrong_bytes_are_rejected_from_any_sender(tmp_path):
    found = on_the_desk(tmp_path / "desk", big=False)
    content = found.draft.variant(Kind.TFLITE).content
    sent, _ = signed(found, 1)

    async with one(tmp_path) as (a, at):
        b = await start("b", tmp_path, [a.node])
        await until(lambda: a.node.statistics().mesh.peers, "a link")
        transfers = transfers_of(a)
        for node, calls in ((b, RpcEndpoint(b, SITE)), (a.node, transfers._calls)):
            assert (await offer(calls, sent)).wanted == (content.sha256,)
            await until(transfers.progress, "a pull")
            name = transfer_id(content.sha256)
            topic = chunk_topic(site=SITE, to="a", sender=node.device, transfer=name)
            for chunk in (encode_chunk(0, 0, 1, bytes(10)), b"junk"):
                node.publish_nowait(topic, chunk)
            await until(
                lambda: transfers.progress()[content.sha256].counted.wrong == 1, "wrong bytes"
            )
        assert await give(at, found) == UploadResult("a", content.size_bytes)
        await b.stop()


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("follows", [None, "another"])
async def test_upload_reaches_a_following_device_through_others(tmp_path, follows):
    """The operator is connected to a device with another model or none, two links away."""
    found = on_the_desk(tmp_path / "desk")
    sizes = [variant.content.size_bytes for variant in found.draft.variants]

    async with (
        one(tmp_path) as (a, at_a),
        one(tmp_path, "b", neighbours=(to("a", at_a),), follows=None) as (_, at_b),
        one(tmp_path, "c", neighbours=(to("b", at_b),), follows=follows) as (c, at_c),
    ):
        await until(lambda: c.report()["peers"].get("a"), "a is heard")
        assert await give(at_c, found) == UploadResult("a", sum(sizes))
        assert all(store_of(a).holds(sha256) for sha256 in found.files)
        await publish_retained(at_c, TOPIC, signed(found, 1)[0])
        await until(running(a, "1"), "version 1")
        # Again, now that it is known who follows it; nothing is here to be handed over.
        asked = await fetch_retained(at_c, ["flock/v1/+/model-status/+/+", "flock/v1/+/status/+"])
        assert await upload(at_c, asked, *signed(found, 2), None) == UploadResult("a", 0, 0)
        asked = await fetch_retained(at_c, ["flock/v1/+/status/+"])
        more = on_the_desk(tmp_path / "desk", "2", "dense_other.tflite")
        assert await upload(at_c, asked, *signed(more, 2), None) == UploadResult("a", 0, 1)


NEXT = {
    "full": "a refuses the version: no room",
    "no variant": "a refuses the version: no variant",
    "dies": "a does not answer through ",
    "stops": "a has accepted no more data for 1 s",
}


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("why", NEXT)
async def test_next_device_is_used_if_the_first_refuses(tmp_path, monkeypatch, why):
    found = on_the_desk(tmp_path / "desk")
    sizes = [variant.content.size_bytes for variant in found.draft.variants]

    async with one(tmp_path) as (a, at):
        ail(a, why, monkeypatch)
        monkeypatch.setattr(device_calls, "PROBE_S", DEADLINE_S)  # b may be busy
        with pytest.raises(NoDevice, match=NEXT[why]):
            await give(at, found)
        async with one(tmp_path, "b", neighbours=(to("a", at),)):
            await until(lambda: a.report()["peers"].get("b"), "b is heard")
            assert await give(at, found) == UploadResult("b", sum(sizes))


def ail(device, why, monkeypatch):
    """Make a device refuse uploads for this reason."""
    if why == "full":

        def full(content):
            raise ContentStoreFullError("no room")

        monkeypatch.setattr(store_of(device), "open", full)
    elif why == "no variant":
        for rules in device._inference.models._checks.values():
            monkeypatch.setattr(rules, "_kinds", (Kind.ONNX,))
    elif why == "dies":
        give_up_soon(monkeypatch, device_calls, "ANSWER_S")
        device._inference.calls.serve(SERVICE, silence)
    else:
        give_up_soon(monkeypatch, model_upload, "IDLE_S")
        monkeypatch.setattr(transfers_of(device), "_on_chunk", lambda *_: None)


def give_up_soon(monkeypatch, module, limit):
    """Wait only a second for device a, but for others as long as a busy one needs."""
    begin = model_upload._Sender.__init__

    def begin_sending(sender, access, client, calls, device, payload):
        monkeypatch.setattr(module, limit, 1.0 if device == "a" else DEADLINE_S)
        begin(sender, access, client, calls, device, payload)

    monkeypatch.setattr(model_upload._Sender, "__init__", begin_sending)


async def silence(_):
    await asyncio.Event().wait()


@pytest.mark.slow
async def test_manifests_on_invalid_topics_are_ignored(tmp_path, capsys):
    """Any client may have published there."""
    found = on_the_desk(tmp_path / "desk")
    sent, _ = signed(found, 1)
    strange = ("flock/v1/TOWN/model/occupancy", f"flock/v1/{SITE}/model/[b]x")

    async with one(tmp_path) as (_, at):
        for topic in strange:
            await publish_retained(at, topic, sent)
        await asyncio.to_thread(list_models, at)
    assert "no models" in capsys.readouterr().out


async def test_model_without_a_following_device_is_reported_in_one_line(tmp_path):
    found = on_the_desk(tmp_path / "desk")

    async with one(tmp_path, follows=None) as (_, at):
        with pytest.raises(
            NoDevice, match="a is not configured for occupancy, and no other device"
        ):
            await give(at, found)


@pytest.mark.slow
async def test_device_that_does_not_answer_is_reported_in_one_line(tmp_path, monkeypatch):
    found = on_the_desk(tmp_path / "desk")
    monkeypatch.setattr(device_calls, "ANSWER_S", 0.3)

    async with one(tmp_path) as (_, at):
        told = (await fetch_retained(at, []))._replace(device="nobody")
        with pytest.raises(NoDevice, match=r"nobody does not answer through "):
            await upload(at, told, *signed(found, 1), found)


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("answer", "told"),
    [
        (OfferReply(("0" * 64,)), "a asks for files that are not part of this version"),
        (OfferReply(refused="\x1b]0;no\n"), r"a refuses the version: \\x1b]0;no\\n"),
        (OfferReply(refused="unsigned"), "unsigned; sign it as an operator, with --identity$"),
        (OfferReply(refused="unsigned: no identities"), "unsigned: no identities$"),
        (
            OfferReply(refused="another model's: no"),
            r"no; specify the model in \[model\] or \[share\] there$",
        ),
        (OfferReply(refused="expired"), "expired$"),
    ],
    ids=["something else", "escapes", "unsigned", "no identities", "another model's", "expired"],
)
async def test_unexpected_reply_is_reported_in_one_line(tmp_path, monkeypatch, answer, told):
    found = on_the_desk(tmp_path / "desk")

    async def take(*_):
        return answer

    monkeypatch.setattr(UploadReceiver, "_take", take)

    async with one(tmp_path) as (_, at):
        with pytest.raises(NoDevice, match=told):
            await give(at, found)


@pytest.mark.slow
async def test_offer_without_uploaded_chunks_times_out(tmp_path, monkeypatch, caplog):
    sent, _ = signed(on_the_desk(tmp_path / "desk", big=False), 1)
    monkeypatch.setattr(handover_module, "OFFER_IDLE_S", 0.1)

    async with one(tmp_path) as (a, _):
        transfers = transfers_of(a)
        assert (await offer(transfers._calls, sent)).wanted
        await until(lambda: "the upload failed" in caplog.text, "its end")
        told = await offer(transfers._calls, sent)
        assert "no chunk arrived for 0.1 s" in told.refused
        assert not (await offer(transfers._calls, sent)).refused


async def test_new_offer_replaces_the_current_one():
    fetching = []

    class Elsewhere:
        def allow_upload_from(self, _):
            pass

        async def make_available(self, _):
            return False

        async def fetch(self, content, _):
            fetching.append(content)
            try:
                await asyncio.Event().wait()
            finally:
                await asyncio.sleep(0)
                fetching.remove(content)

    def check_manifest(sent):
        return SimpleNamespace(manifest=SimpleNamespace(contents=(digests_of(sent),), deltas=()))

    served = {}
    calls = SimpleNamespace(serve=served.__setitem__)
    handover = UploadReceiver(calls, "a", Elsewhere(), check_manifest)

    async def offered(sent):
        return await served[SERVICE](Request("a", "1", sent))

    await offered(b"first")
    await until(lambda: len(fetching) == 1, "a fetch")
    await asyncio.gather(offered(b"second"), offered(b"third"))
    await handover.close()
    assert fetching == []


async def test_exception_during_an_upload_is_logged(caplog):
    class Defective:
        def allow_upload_from(self, _):
            pass

        async def make_available(self, _):
            return False

        async def fetch(self, *_):
            raise ZeroDivisionError("a defect")

    def check_manifest(sent):
        return SimpleNamespace(manifest=SimpleNamespace(contents=(digests_of(sent),), deltas=()))

    served = {}
    calls = SimpleNamespace(serve=served.__setitem__)
    handover = UploadReceiver(calls, "a", Defective(), check_manifest)
    await served[SERVICE](Request("a", "1", b"first"))
    await until(lambda: "ZeroDivisionError: a defect" in caplog.text, "that it is told")
    await handover.close()
