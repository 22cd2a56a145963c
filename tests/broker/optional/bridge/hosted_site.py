"""Gateways of one bridge to a simulated hosted broker, for tests on virtual time."""

import asyncio
import contextlib
from itertools import combinations

from flockmq.testing.network import Network
from flockmq_broker.optional.bridge.client.mqtt_client import BrokerAddress
from flockmq_broker.optional.bridge.connection import BridgeAt
from flockmq_broker.optional.bridge.filters import Filter
from flockmq_broker.storage.store.commits import Durability
from tests.broker.node.fleet import established, start
from tests.broker.optional.bridge.brokers import HostedBroker
from tests.support.waiting import until

IN = (Filter("in/#", 1), Filter("both/#", 1))
OUT = (Filter("out/#", 1), Filter("both/#", 1))


class Site:
    """Gateways of one bridge, with links in memory."""

    def __init__(self, directory, broker, inward=IN, outward=OUT, **options):
        address = BrokerAddress("127.0.0.1", broker.port)
        self.at = BridgeAt("cloud", "home", address, inward, outward, **options)
        self._directory = directory
        self._network = Network()
        self.nodes = self._network.nodes

    async def start(self, name):
        at = self.at._replace(memory=self._directory / f"{name}.json")
        node = await start(name, self._directory, bridges=[at], durability=Durability.PROCESS)
        self.nodes[name] = node
        return node

    async def stop(self, name):
        node = self.nodes[name]
        self._network.remove(name, is_silent=False)
        await node.stop()

    async def crash(self, name):
        """Stop a gateway without a last announcement, so that the others wait until its announcement expires."""
        self.nodes[name]._bridges[0]._publish_announcement = lambda announcement: None
        await self.stop(name)

    def split(self):
        self._network.partitions.update({name: n for n, name in enumerate(self.nodes, start=1)})

    async def heal(self):
        self._network.partitions.clear()

        def is_linked():
            self._network.connect(list(combinations(sorted(self.nodes), 2)))
            return all(map(established, self.nodes.values()))

        await until(is_linked, "the link")


@contextlib.asynccontextmanager
async def bridged(directory, habits, *filters, **options):
    """Yield a broker, a site, and the site's active gateway `a`."""
    async with HostedBroker(habits) as broker:
        site = Site(directory, broker, *filters, **options)
        try:
            node = await site.start("a")
            await until(lambda: status(node).state == "active", "the bridge")
            await asyncio.sleep(1)  # the first comparison of retained values
            yield broker, site, node
        finally:
            for name in list(site.nodes):
                await site.stop(name)


def status(node):
    return node.statistics().bridges[0]


def losses(node):
    return [(each.cause, each.messages) for each in node.clients.log.losses]


def numbers(count):
    return [b"%d" % number for number in range(count)]


def values(node):
    return {topic: payload for topic, payload, _ in node.ingress.retained_matching("#") if payload}


async def publish(node, topic, payloads, **options):
    for payload in payloads:
        node.publish_nowait(topic, payload, qos=1, **options)
    await node.committed()


async def drained(node, within_s=60):
    await asyncio.sleep(0.2)
    await until(lambda: not status(node).waiting, "an empty backlog", within_s)


async def add_standby(site):
    node = await site.start("b")
    await site.heal()
    await asyncio.sleep(10)
    assert [status(each).state for each in site.nodes.values()] == ["active", "standby"]
    return node


def last_copies(payloads):
    """Return the payloads in the order in which each came last."""
    return list(dict.fromkeys(reversed(payloads)))[::-1]
