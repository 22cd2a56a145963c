"""A camera that reports to robots over links with a bandwidth."""

from collections import defaultdict
from random import Random

from flockmq_broker.mesh.limits import MS
from flockmq_broker.mesh.wire.traffic_classes import timely_lifetime_ms
from sim.network import Network
from sim.path import PathConditions
from sim.watcher import Watcher

SCAN_MS = 100


class Radio(Watcher):
    """The camera is device `a`. Each link is given by its two devices, with its rate in Mbit/s."""

    def __init__(self, latency_ms=2, jitter_ms=1, **links):
        self.arrivals = defaultdict(list)
        """By device and topic: when each message arrived, and how long it took, in ms."""
        self._random = Random(0)
        names, edges = sorted(set("".join(links))), [tuple(each) for each in links]
        self.network = Network(names, edges, recording=False, watchers=[self])
        self.conditions = {}
        for link, mbit_s in links.items():
            conditions = PathConditions(
                latency_ms, jitter_ms, 8 << 20, bytes_per_s=round(mbit_s * 125_000)
            )
            self.network.path(*link).conditions = self.network.path(*link[::-1]).conditions = (
                conditions
            )
            self.conditions[link] = conditions
        for name in names:
            self.network.publish(name, "heartbeat", bytes(8))
        self.network.run(4_000)

    def delivered(self, now_ns, name, event):
        for message in event.messages:
            sent_ns = int.from_bytes(message.payload[:8])
            self.arrivals[name, message.topic].append((now_ns / MS, (now_ns - sent_ns) / MS))

    def payload(self, size):
        return self.network.now_ns.to_bytes(8) + self._random.randbytes(size - 8)

    def publish(self, topic, size, by="a", **options):
        self.network.publish(by, topic, self.payload(size), **options)

    def scan(self, seconds, before_each=lambda: None):
        """Let the camera report ten times a second."""
        for _ in range(round(seconds * 1_000 / SCAN_MS)):
            before_each()
            self.publish("report", 400, lifetime_ms=timely_lifetime_ms(1_000))
            self.network.run(SCAN_MS)

    def delays_ms(self, name, topic):
        return [delay_ms for _, delay_ms in self.arrivals[name, topic]]

    def bytes_to(self, name):
        """Return what all links have carried to a device."""
        return sum(
            self.network.path(each, name).sent_bytes for each in self.network.devices[name].paths
        )

    def mesh(self, name):
        return self.network.devices[name].running
