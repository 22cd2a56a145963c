"""Tests that a bridge's broker gets all that it has missed, through whichever gateway lives."""

import asyncio
import contextlib

import pytest

from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.core.config.device_config import load
from flockmq_broker.mesh.clocks.clock import wall_ms_of
from flockmq_broker.optional.bridge.client import mqtt_client
from flockmq_broker.optional.bridge.client.mqtt_client import BrokerAddress
from flockmq_broker.optional.bridge.connection import BridgeAt, Filter
from flockmq_broker.optional.bridge.election import announcements
from flockmq_broker.optional.bridge.outbound import sender as outward
from flockmq_broker.optional.bridge.outbound.progress import UNREPORTED_MAX
from flockmq_broker.optional.bridge.outbound.send_queue import IN_FLIGHT_MAX
from flockmq_broker.storage.delivery_log import entries
from flockmq_broker.storage.delivery_log.losses import LossCause
from tests.broker.node.fleet import Listener, established, start
from tests.broker.optional.bridge.brokers import Cable
from tests.support.waiting import until

DAY_S = 86_400
PLAIN = (Filter("out/#", 1),)
KEPT = (Filter("out/#", 1), Filter("out/kept/#", 1, keep_s=7 * DAY_S))


@pytest.fixture(autouse=True)
def short_intervals(monkeypatch):
    monkeypatch.setattr(announcements, "LISTEN_MS", 300)
    monkeypatch.setattr(announcements, "ANNOUNCE_EVERY_MS", 200)
    monkeypatch.setattr(announcements, "SETTLE_MS", 50)
    monkeypatch.setattr(announcements, "RETURN_MS", 200)
    monkeypatch.setattr(mqtt_client, "BACKOFF_S_MAX", 0.1)


class Site:
    """Gateways, and their hub, which is a node since that starts quickly. Their cables to it are cut at first."""

    def __init__(self, directory, hub, cables):
        self.directory, self.hub, self.cables = directory, hub, cables
        self.at_hub = Listener(hub)
        self.nodes = []

    async def start(self, name, filters=None):
        address = BrokerAddress("127.0.0.1", self.cables[name].port)
        memory = self.directory / f"{name}.json"
        bridges = [BridgeAt("hub", "home", address, (), filters, memory)] if filters else []
        node = await start(name, self.directory, self.nodes, bridges=bridges)
        await until(lambda: len(established(node)) == len(self.nodes), "its links")
        self.nodes.append(node)
        return node

    async def stop(self, node):
        self.nodes.remove(node)
        await node.stop()

    def received(self, topic):
        return self.at_hub.payloads(topic)


@contextlib.asynccontextmanager
async def site_without_hub(directory):
    hub = await start("hub", directory)
    async with Cable(hub) as one, Cable(hub) as other:
        one.cut()
        other.cut()
        site = Site(directory, hub, {"a": one, "b": other})
        try:
            yield site
        finally:
            for node in (*site.nodes, hub):
                await node.stop()


def bridge(node):
    return node.statistics().bridges[0]


def numbers(first, end):
    return [b"%d" % number for number in range(first, end)]


async def publish(node, topic, payloads, **options):
    for number, payload in enumerate(payloads):
        node.publish_nowait(topic, payload, **{"qos": 1} | options)
        if number % 200 == 0:
            await node.committed()
    await node.committed()


@pytest.mark.long
async def test_messages_wait_over_a_restart_and_a_change_of_the_filters(tmp_path):
    async with site_without_hub(tmp_path) as site:
        gateway = await site.start("a", PLAIN)
        await publish(gateway, "out/kept/x", numbers(0, 12_000))
        await publish(gateway, "out/fresh", [b"not kept"], qos=0)
        await site.stop(gateway)
        gateway = await site.start("a", (Filter("out/#", 1, keep_s=DAY_S),))
        assert bridge(gateway).waiting == 12_000
        site.cables["a"].mend()
        await until(lambda: bridge(gateway).waiting == 0, "every PUBACK")
        assert site.received("out/kept/x") == numbers(0, 12_000)
        assert site.received("out/fresh") == []


@pytest.mark.slow
async def test_messages_keep_their_order_when_a_filter_loses_its_keep(tmp_path):
    async with site_without_hub(tmp_path) as site:
        gateway = await site.start("a", KEPT)
        await publish(gateway, "out/kept/x", numbers(0, 200))
        for first in (200, 220):  # the second start must remember the change
            await site.stop(gateway)
            gateway = await site.start("a", PLAIN)
            await publish(gateway, "out/kept/x", numbers(first, first + 20))
        site.cables["a"].mend()
        await until(lambda: bridge(gateway).waiting == 0, "every PUBACK")
        assert site.received("out/kept/x") == numbers(0, 240)


@pytest.mark.slow
async def test_kept_messages_of_any_qos_say_when_they_were_made_and_delay_no_others(tmp_path):
    async with site_without_hub(tmp_path) as site:
        gateway = await site.start("a", KEPT)
        made = Listener(gateway)
        await publish(gateway, "out/kept/x", numbers(0, 1_000), qos=0)
        await publish(gateway, "out/alarm", [b"fire"])
        site.cables["a"].mend()
        await until(lambda: bridge(gateway).waiting == 0, "every PUBACK")
        assert site.received("out/kept/x") == numbers(0, 1_000)
        arrived = [m for m in site.at_hub.received if m.topic.startswith("out/")]
        alarm = next(m for m in arrived if m.topic == "out/alarm")
        assert arrived.index(alarm) < IN_FLIGHT_MAX and not alarm.properties
        clock = next(m.clock for m in made.received if m.payload == b"999")
        time = b"\x26\x00\x05at_ms\x00\x0d%d" % wall_ms_of(clock)
        assert arrived[-1].properties == time


async def test_hub_gets_each_value_of_a_retained_topic_and_retains_only_the_last(tmp_path):
    async with site_without_hub(tmp_path) as site:
        gateway = await site.start("a", KEPT)
        await publish(gateway, "out/kept/lamp", numbers(0, 50), retained=True)
        await publish(gateway, "out/door", [b"open"], retained=True)
        await publish(gateway, "out/door", [b"shut"], retained=True, qos=0)
        site.cables["a"].mend()
        await until(
            lambda: (
                {m.topic for m in site.at_hub.received if m.retained}
                >= {"out/kept/lamp", "out/door"}
            ),
            "the last values",
        )
        assert site.received("out/kept/lamp")[:50] == numbers(0, 50)
        assert site.received("out/door")[:2] == [b"open", b"shut"]
        values = {m.payload for m in site.at_hub.received if m.retained and "out/" in m.topic}
        assert values == {b"49", b"shut"}


async def test_messages_that_are_older_than_their_filter_allows_are_counted(tmp_path):
    async with site_without_hub(tmp_path) as site:
        filters = (Filter("out/long", 1, keep_s=DAY_S), Filter("out/short", 1, keep_s=0.001))
        gateway = await site.start("a", filters)
        await publish(gateway, "out/long", [b"first"])
        await publish(gateway, "out/short", [b"old"])
        await publish(gateway, "out/long", [b"last"])
        await asyncio.sleep(0.01)
        site.cables["a"].mend()
        await until(lambda: b"last" in site.received("out/long"), "the last message")
        assert site.received("out/short") == []
        assert bridge(gateway).counters["out_dropped"] == 1
        assert [loss.cause for loss in gateway.clients.log.losses] == [LossCause.TOO_OLD]


@pytest.mark.slow
async def test_connected_hub_gets_messages_although_the_log_takes_none(tmp_path, monkeypatch):
    async with site_without_hub(tmp_path) as site:
        gateway = await site.start("a", PLAIN)
        site.cables["a"].mend()
        await publish(gateway, "out/x", numbers(0, 10))
        await until(lambda: bridge(gateway).waiting == 0, "every PUBACK")
        monkeypatch.setattr(entries, "UNSTORED_BYTES_MAX", 0)
        await publish(gateway, "out/x", numbers(10, 1_000))
        monkeypatch.undo()
        await publish(gateway, "out/x", numbers(1_000, 1_010))
        await until(lambda: bridge(gateway).waiting == 0, "every PUBACK")
        assert site.received("out/x") == numbers(0, 1_010)
        assert gateway.clients.log.losses == []


@pytest.mark.long
async def test_other_gateway_goes_on_where_the_killed_one_was(tmp_path):
    count = 3_000

    async with site_without_hub(tmp_path) as site:
        gateways = [await site.start(name, KEPT) for name in "ab"]
        for node in gateways:  # so the gateways log them in different orders
            await publish(node, f"out/kept/{node.device}", numbers(0, count))
        await until(lambda: all(bridge(g).waiting == 2 * count for g in gateways), "all wait")
        await until(
            lambda: all(g._bridges[0]._progress.has_others for g in gateways), "announcements"
        )

        def kill_half_way(batch):
            if len(site.at_hub.received) >= count and not killed:
                killed.append(gateways[0])
                killed[0]._bridges[0]._publish_announcement = lambda announcement: None
                killed[0]._bridges[0]._client.write = lambda data: None

        killed = []
        site.hub.subscribe(kill_half_way)
        site.cables["a"].mend()
        await until(lambda: killed, "half of the messages")
        await site.stop(killed[0])
        site.cables["b"].mend()
        await until(lambda: bridge(site.nodes[0]).waiting == 0, "the rest")
        received = [site.received(f"out/kept/{name}") for name in "ab"]
        assert [list(dict.fromkeys(each)) for each in received] == [numbers(0, count)] * 2
        assert sum(map(len, received)) <= 2 * count + UNREPORTED_MAX + 2 * IN_FLIGHT_MAX


async def test_gateway_that_is_stopped_just_after_a_puback_repeats_nothing(tmp_path, monkeypatch):
    async with site_without_hub(tmp_path) as site:
        site.cables["a"].mend()
        gateway = await site.start("a", PLAIN)
        await until(lambda: bridge(gateway).state == "active", "the gateway")
        await publish(gateway, "out/x", numbers(0, 1))
        await until(lambda: bridge(gateway).counters.get("out") == 1, "the first PUBACK")
        sender = gateway._bridges[0]._outward
        monkeypatch.setattr(sender, "flush", sender.send)  # its timer moves no position
        await publish(gateway, "out/x", numbers(1, 5))
        await until(lambda: sender.queue.acknowledged == 5, "every PUBACK")
        await site.stop(gateway)
        site.cables["a"].cut()
        assert bridge(await site.start("a", PLAIN)).waiting == 0


@pytest.mark.slow
async def test_gateway_that_was_off_repeats_nothing_that_another_has_sent(tmp_path):
    async with site_without_hub(tmp_path) as site:
        first, second = [await site.start(name, KEPT) for name in "ab"]
        await publish(first, "out/kept/x", numbers(0, 500))
        await until(lambda: bridge(second).waiting == 500, "the messages at both")
        await site.stop(second)
        site.cables["a"].mend()
        await until(lambda: bridge(first).waiting == 0, "every PUBACK")
        await site.stop(first)
        first = await site.start("a", KEPT)
        second = await site.start("b", KEPT)
        await until(lambda: bridge(second).waiting == 0, "the second one knows it")
        assert site.received("out/kept/x") == numbers(0, 500)
        assert bridge(second).counters["out_by_a"] == 500


@pytest.mark.slow
async def test_gateway_that_stands_by_sends_what_the_active_one_never_got(tmp_path, monkeypatch):
    monkeypatch.setattr(outward, "SKIPPED_MS", 0)

    async with site_without_hub(tmp_path) as site:
        standby = await site.start("b", KEPT)
        await publish(standby, "out/kept/x", numbers(0, 100), qos=0)
        await site.stop(standby)
        site.cables["a"].mend()
        active = await site.start("a", KEPT)
        await until(lambda: bridge(active).state == "active", "the new gateway")
        standby = await site.start("b", KEPT)
        await until(lambda: standby._bridges[0]._outward._other_active, "the other's announcement")
        site.cables["b"].mend()
        await until(lambda: bridge(standby).waiting == 0, "every PUBACK")
        assert site.received("out/kept/x") == numbers(0, 100)
        assert bridge(standby).state == "standby"


@pytest.mark.slow
async def test_gateways_with_different_filters_say_so_and_lose_nothing(tmp_path, monkeypatch):
    async with site_without_hub(tmp_path) as site:
        site.cables["a"].mend()
        active = await site.start("a", PLAIN)
        await until(lambda: bridge(active).state == "active", "the first gateway")
        standby = await site.start("b", (*PLAIN, Filter("more/#", 1)))
        site.cables["b"].mend()
        for node, other in ((active, "b"), (standby, "a")):
            words = f"{other} has other filters"
            await until(lambda n=node, w=words: w in bridge(n).last_failure, "the warning")
        for topic in ("out/x", "more/x", "out/x"):
            await active.publish(topic, b"1", qos=1)
        await until(lambda: bridge(standby).counters.get("out_by_a"), "the report")
        monkeypatch.setattr(outward, "SKIPPED_MS", 0)
        await until(lambda: site.received("more/x"), "what only the second one has")
        await site.stop(standby)
        await site.start("b", PLAIN)
        await until(lambda: not bridge(active).last_failure, "the end of the warning")


@pytest.mark.parametrize(
    ("filters", "words"),
    [
        ({"out": [{"filter": "a", "keep": "7"}]}, "such as 90s, 1h or 7d"),
        ({"out": [{"filter": "a", "keep": "7d", "qos": 0}]}, "keep needs QoS 1"),
        ({"in": [{"filter": "a", "keep": "7d"}]}, "keep is only for `out`"),
    ],
)
def test_keep_that_cannot_work_is_refused(filters, words):
    with pytest.raises(ConfigError, match=words):
        load(
            {
                "device": "a",
                "bridge": [{"name": "hub", "host": "127.0.0.1", "port": 1884, **filters}],
            }
        )
