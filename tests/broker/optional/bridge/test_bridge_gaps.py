"""Stories on virtual time in which gateways fetch what the mesh no longer has, and a hub is away for a week."""

import asyncio
import contextlib
from itertools import combinations

import msgspec
import pytest

from flockmq.testing import run, until
from flockmq.testing.network import Network
from flockmq_broker.base.errors import CallFailed
from flockmq_broker.mesh.tables import log as mesh_log
from flockmq_broker.mesh.wire.expiry import with_expiry
from flockmq_broker.node.node import BrokerNode
from flockmq_broker.optional.bridge.client.mqtt_client import BrokerAddress
from flockmq_broker.optional.bridge.connection import BridgeAt, Filter
from flockmq_broker.optional.bridge.outbound import gaps
from flockmq_broker.optional.bridge.outbound.progress import UNREPORTED_MAX
from flockmq_broker.optional.bridge.outbound.send_queue import IN_FLIGHT_MAX
from flockmq_broker.security.acl.permissions import client_may_publish
from flockmq_broker.services import readings_log
from flockmq_broker.services.readings_log import ReadingsLog
from flockmq_broker.services.rpc.calls import RpcEndpoint
from flockmq_broker.storage.delivery_log.entry import LogEntry
from flockmq_broker.storage.delivery_log.losses import CursorKind, LossCause
from flockmq_broker.storage.delivery_log.readings_call import SERVICE, ReadingsResponse
from flockmq_broker.storage.store.commits import Durability
from flockmq_broker.storage.store.state_store import Store
from tests.broker.node.fleet import Listener, established
from tests.broker.optional.bridge.brokers import Cable

HOUR_S = 3_600
WEEK_S = 7 * 24 * HOUR_S
TOPIC = "flock/v1/home/sensor/barn/air"
HELD = 20
"""Bundles that the mesh holds here."""


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    monkeypatch.setattr(mesh_log, "LOG_BUNDLES_MAX", HELD)
    monkeypatch.setattr(readings_log, "MESSAGES_MAX", 30)


class Site:
    """A barn with a sensor, gateways, and their hub."""

    def __init__(self, folder, hub, cables):
        self.folder, self.hub, self.cables = folder, hub, cables
        self.at_hub, self.network, self.made = Listener(hub), Network(), 0

    def __getitem__(self, name):
        return self.network.nodes[name]

    async def start(self, name, *, keeps=True):
        bridges = []
        if name in self.cables:
            address = BrokerAddress("127.0.0.1", self.cables[name].port)
            kept = (Filter("flock/v1/+/sensor/#", 1, keep_s=WEEK_S),)
            bridges = [BridgeAt("hub", "home", address, (), kept, self.folder / f"{name}.json")]
        node = self.network.nodes[name] = make_node(name, self.folder, bridges=bridges)
        node.calls = RpcEndpoint(node, "home")
        if keeps and not bridges:
            ReadingsLog(node, node.calls, WEEK_S)
        await node.start()
        await self.linked()

    async def stop(self, name):
        node = self[name]
        self.network.remove(name)
        await node.stop()

    async def linked(self):
        def are_linked():
            pairs = [p for p in combinations(self.network.nodes, 2) if self.network.reaches(*p)]
            self.network.connect(pairs)
            return all(a in established(self[b]) and b in established(self[a]) for a, b in pairs)

        await until(are_linked, "links")

    async def cut(self):
        self.network.partitions["barn"] = 1
        await until(lambda: not established(self["barn"]), "the end of its links")

    async def heal(self):
        self.network.partitions.clear()
        await self.linked()

    async def measure(self, count):
        for _ in range(count):
            payload, self.made = b"%d" % self.made, self.made + 1
            self["barn"].publish_nowait(TOPIC, payload, qos=1, properties=with_expiry(WEEK_S))
            await self["barn"].committed()
            await asyncio.sleep(0.002)

    async def miss(self, count):
        """Make ten readings that the gateways get, some during a cut, and ten after it."""
        await self.measure(10)
        await asyncio.sleep(0.1)
        await self.cut()
        await self.measure(count)
        await self.heal()
        await self.measure(10)
        gateways = self.cables.keys() & self.network.nodes.keys()
        await until(lambda: all(self[name].statistics().gaps for name in gateways), "the gap")

    async def sent(self, name):
        self.cables[name].mend()
        await until(lambda: not self.bridge(name).waiting, "every PUBACK")

    def bridge(self, name):
        return self[name].statistics().bridges[0]

    def losses(self, name):
        return [(each.messages, each.cause) for each in self[name].clients.log.losses]

    @property
    def received(self):
        return [int(each) for each in self.at_hub.payloads(TOPIC)]


def make_node(name, folder, **options):
    store = Store(folder / name)
    return BrokerNode(name, store, port=0, durability=Durability.PROCESS, seed=1, **options)


@contextlib.asynccontextmanager
async def site_of(folder, *names):
    """Start these devices, while the hub is away. It is a node that takes the barn's topics as its own."""
    hub = make_node("barn", folder / "hub")
    await hub.start()
    async with Cable(hub) as one, Cable(hub) as other:
        one.cut()
        other.cut()
        site = Site(folder, hub, {"a": one, "b": other})
        try:
            for name in names:
                await site.start(name)
            yield site
        finally:
            for node in (*site.network.nodes.values(), hub):
                await node.stop()


def skip_time(seconds):
    """Let time pass without the ten looks a second that a bridge takes."""
    asyncio.get_running_loop()._virtual.passed_ns += seconds * 10**9


@pytest.mark.slow_cases
@pytest.mark.parametrize("is_connected", [True, False])
@pytest.mark.virtual_time
async def test_readings_that_the_mesh_no_longer_has_arrive_once_and_in_order(
    tmp_path, is_connected
):
    async with site_of(tmp_path, "a", "barn") as site:
        if is_connected:
            site.cables["a"].mend()
        await site.miss(100)
        if not is_connected:
            for name in ("a", "barn"):
                await site.stop(name)
                await site.start(name)
        await site.sent("a")
        assert site.received == [*range(120)]
        assert site.losses("a") == []
        assert all(b"at_ms" in m.properties for m in site.at_hub.received if m.topic == TOPIC)


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_gap_over_a_restart_of_the_source_is_filled(tmp_path):
    async with site_of(tmp_path, "a", "barn") as site:
        await site.measure(10)
        await site.cut()
        await site.measure(50)
        await site.stop("barn")
        await site.start("barn")
        await site.measure(50)
        await site.heal()
        await until(lambda: site["a"].statistics().gaps, "the gap")
        await site.sent("a")
        assert site.received == [*range(110)]
        assert site.losses("a") == []


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("goes_on", ["a", "b"])
@pytest.mark.virtual_time
async def test_gateway_that_ends_within_a_gap_is_followed_with_few_repeats(tmp_path, goes_on):
    async with site_of(tmp_path, *sorted({"a", goes_on}), "barn") as site:
        await site.miss(700)
        ended = asyncio.Event()

        def end_half_way(_):
            if len(site.received) >= 450 and not ended.is_set():
                ended.set()
                site["a"]._bridges[0]._client.write = lambda data: None

        site.hub.subscribe(end_half_way)
        site.cables["a"].mend()
        await ended.wait()
        await site.stop("a")
        if goes_on == "a":
            await site.start("a")
        await site.sent(goes_on)
        await until(lambda: 719 in site.received, "the readings behind the gap")
        assert [*dict.fromkeys(site.received)] == [*range(720)]
        repeated = gaps.STORE_READINGS if goes_on == "a" else UNREPORTED_MAX
        assert len(site.received) <= 720 + repeated + 2 * IN_FLIGHT_MAX


@pytest.mark.slow
@pytest.mark.parametrize("returns", [True, False])
def test_source_that_is_away_holds_up_nothing(tmp_path, returns):
    async def story():
        async with site_of(tmp_path, "a", "barn") as site:
            site["barn"].calls.serve(SERVICE, lambda _: b"no answer of use", binary=True)
            await site.miss(100)
            await site.stop("barn")
            site.cables["a"].mend()
            await until(lambda: 119 in site.received, "the later readings")
            missing = 120 - len(site.received)
            assert missing >= 100 - HELD and site.bridge("a").waiting
            if returns:
                await site.start("barn")
            skip_time(60 if returns else WEEK_S)
            await site.sent("a")
            if returns:
                assert sorted(site.received) == [*range(120)]
            assert site.losses("a") == ([] if returns else [(missing, LossCause.SOURCE_AWAY)])

    run(story(), timeout=2 * WEEK_S)


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_readings_that_the_source_no_longer_has_are_named(tmp_path):
    async with site_of(tmp_path, "a", "barn") as site:
        cursor = site["barn"].clients.log.cursors[CursorKind.PAST, "gateways"]
        missing = asyncio.create_task(site.miss(100))
        await until(lambda: site.made >= 40, "forty readings")
        await cursor.skip_to(cursor.position + 40)
        await missing
        await site.sent("a")
        assert site.received == [*range(10), *range(40, 120)]
        assert site.losses("a") == [(30, LossCause.SOURCE_LACKS)]


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_gap_beyond_the_limit_is_named(tmp_path, monkeypatch):
    monkeypatch.setattr(gaps, "GAPS_MAX", 0)

    async with site_of(tmp_path, "a", "barn") as site:
        await site.miss(50)
        await site.sent("a")
        assert site.losses("a") == [(70 - len(site.received), LossCause.SOURCE_AWAY)]


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_readings_that_the_mesh_delivers_late_are_not_fetched_again(tmp_path):
    async with site_of(tmp_path, "a") as site:
        for name in ("barn", "relay"):
            await site.start(name)
        await site.measure(1)
        await until(lambda: site.bridge("a").waiting, "a first reading")
        await site.stop("a")
        await site.measure(10)
        await asyncio.sleep(1)
        for name in ("barn", "relay"):
            await site.stop(name)
        for name in ("relay", "a"):
            await site.start(name)
        await until(lambda: site["a"].statistics().mesh.missing, "the gap")
        await site.start("barn")
        await until(lambda: not site["a"].statistics().mesh.missing, "the late readings")
        await site.sent("a")
        await asyncio.sleep(2 * gaps.AWAY_S)
        assert site.received == [*range(11)]
        assert site.losses("a") == []


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_source_gives_only_its_own_readings_and_only_to_devices(tmp_path):
    def entry(topic, payload, properties=b""):
        return LogEntry(1, 0, b"", topic, payload, 1, "barn", 1, properties=properties, bundle=11)

    async with site_of(tmp_path, "a", "barn") as site:
        with pytest.raises(CallFailed, match="ValidationError"):
            await site["a"].calls.call("barn", SERVICE, b"\x01", binary=True)
        entries = [
            entry("flock/v1/home/sensor/other/air", b"-1"),
            entry("flock/v1/home/sensor/barn/#", b"-2"),
            entry(TOPIC, b"-3", b"\xff"),
            entry(TOPIC, b"-4"),
        ]
        answer = msgspec.msgpack.encode(ReadingsResponse(entries, 0, (0, 1), 0))
        site["barn"].calls.serve(SERVICE, lambda _: answer, binary=True)
        await site.miss(50)
        await site.sent("a")
        assert [each for each in site.received if each < 0] == [-4]
        assert site.bridge("a").counters["out"] == len(site.received)
    call = f"flock/v1/home/call/barn/{SERVICE}/a/1"
    assert not client_may_publish(call, "a", None, secured=True)


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize(
    ("at_ms", "bundle", "oldest"),
    [(-(2**63), 11, (0, 1)), (2**64 - 1, -(2**63), (0, 1)), (0, 11, (0, 2**64 - 1))],
)
@pytest.mark.virtual_time
async def test_numbers_of_a_false_answer_stop_nothing(tmp_path, at_ms, bundle, oldest):
    async with site_of(tmp_path, "a", "barn") as site:
        entry = LogEntry(1, at_ms, b"", TOPIC, b"-1", 1, "barn", 1, bundle=bundle)

        def answer(request):
            position = 0 if msgspec.msgpack.decode(request.payload)[2] else 1
            return msgspec.msgpack.encode(ReadingsResponse([entry], position, oldest, 2**64 - 1))

        site["barn"].calls.serve(SERVICE, answer, binary=True)
        await site.miss(50)
        site.cables["a"].mend()
        await until(lambda: 69 in site.received, "the later readings")
        await site["a"].publish("t", b"stored", qos=1)


@pytest.mark.slow
@pytest.mark.parametrize(("more_s", "too_old"), [(-20, 2), (20, 3)])
def test_hub_that_is_away_for_eight_days_gets_exactly_the_last_seven(tmp_path, more_s, too_old):
    """Of two readings a day, the third is some minutes younger than a week in the end, or older."""

    async def story():
        async with site_of(tmp_path, "a", "barn") as site:
            for _ in range(16):
                await site.measure(1)
                await until(
                    lambda: (
                        site["a"].replication.progress().positions
                        == site["barn"].replication.progress().positions
                    )
                )
                skip_time(12 * HOUR_S + more_s)
                await asyncio.sleep(0.1)
                await site.linked()
            await site.sent("a")
            assert site.received == [*range(too_old, 16)]
            assert site.losses("a") == [(too_old, LossCause.TOO_OLD)]

    run(story(), timeout=2 * WEEK_S)
