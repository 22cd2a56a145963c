"""Simulates the messages of a junction with a camera and a forecaster, on virtual time.

The device's own code creates the messages from the recorded traffic. Their rates were checked against the devices of
`flockmq demo city --speed 1`.
"""

from __future__ import annotations

import gzip
from functools import cache
from typing import TYPE_CHECKING, Any, Final

import msgspec

from flockmq.features.junctions.sensor import APPROACHES, Line, shipped_traces
from flockmq_agent.contract.messages import Count, Heartbeat, Inference, Link, encode
from flockmq_agent.contract.payloads.junction import JunctionReading
from flockmq_agent.contract.payloads.resources import Resources
from flockmq_agent.core.interfaces.sensor import SENSOR_NAME, Sighting
from flockmq_agent.sensors.obstacle_events import ObstacleTracker
from flockmq_agent.world.liveness import heartbeat_seconds
from flockmq_broker.topics import topic_names
from flockmq_broker.topics.contract import Route, delivery_policy, parse
from sim.network import WALL_MS
from sim.publishing import grouped

if TYPE_CHECKING:
    from sim.network import Network

__all__ = ["Junction", "publish", "reading_at"]

MODEL: Final = "forecaster"
TTL_MS: Final = 60_000
FORECAST_MS: Final = 10
"""Time from a reading to its forecast."""
RESOURCES_S: Final = 5
LINK_S: Final = 10
"""Interval between two published changes of a link's round-trip time."""


@cache
def traces() -> list[list[Line]]:
    """Return the recorded junctions."""
    decode = msgspec.json.Decoder(Line).decode
    paths = sorted(shipped_traces().glob("*.jsonl.gz"))
    return [[decode(line) for line in gzip.decompress(p.read_bytes()).splitlines()] for p in paths]


def publish(network: Network, device: str, messages: list[tuple[str, bytes]]) -> None:
    """Publish messages in one turn, as a node does."""
    mesh = network.devices[device].running
    for topic, payload in messages:
        policy = delivery_policy(topic, payload, 0, False)  # noqa: FBT003 - as `delivery_policy` is called everywhere
        unicast = policy.route is Route.UNICAST
        mesh.publish(
            topic,
            payload,
            network.now_ns,
            **grouped(
                qos=policy.qos,
                retained=policy.retained,
                priority=policy.priority,
                lifetime_ms=10_000 if unicast else policy.lifetime_ms,
                rank=policy.rank,
                to=parse(topic)["to"] if unicast else "",
            ),
        )
    network.turn(device)


def reading_at(number: int, second: int, now_ns: int) -> tuple[Line, bytes]:
    """Return a second of a junction's trace, and its reading. All junctions have different traffic."""
    trace = traces()[number % len(traces())]
    line = trace[(second + 37 * number) % len(trace)]
    reading = JunctionReading(
        tick_s=float(second),
        phase=line.phase,
        standing=line.standing,
        vehicles=line.vehicles,
        speed_mps=line.speed_mps,
        at_ms=WALL_MS + now_ns // 1_000_000,
    )
    return line, encode(reading)


class Junction:
    """The simulated device of one junction.

    Args:
        network: The simulated network.
        site: The device's site.
        device: The device's id.
        number: Selects the junction's traffic trace.
        published_ns: Receives the time of each reading, by topic and payload. None for a device without camera and
            model.
    """

    def __init__(
        self,
        network: Network,
        site: str,
        device: str,
        number: int,
        published_ns: dict[tuple[str, bytes], int] | None,
    ) -> None:
        self._network = network
        self._device = device
        self._number = number
        self._published_ns = published_ns
        self._names: Any = {"site": site, "device": device}
        self._second = 0
        self._counted = 0
        self._tracker = ObstacleTracker(TTL_MS, lambda: 1, lambda: network.now_ns)
        network.after(network.random.uniform(0, 1_000), self._tick)

    def _tick(self, _: None) -> None:
        """Publish the messages that are due in this second."""
        network, names = self._network, self._names
        at_ms = WALL_MS + network.now_ns // 1_000_000
        second = self._second = self._second + 1
        messages = []
        if (second + self._number) % heartbeat_seconds(35) == 0:
            beat = Heartbeat(
                at_ms=at_ms,
                incarnation=1_380_457,
                uptime_s=second + 0.994942,
                links=9,
                sequence=second,
            )
            messages.append((topic_names.heartbeat_topic(**names), encode(beat)))
        if (second + self._number) % RESOURCES_S == 0:
            messages.append((topic_names.resources_topic(**names), encode(self._resources(at_ms))))
        if (second + self._number) % LINK_S == 0:
            peer = next(iter(network.devices[self._device].paths))
            topic = topic_names.link_topic(**names, neighbour=peer)
            rtt_ms = network.random.uniform(1, 20)
            messages.append((topic, encode(Link(state="up", rtt_ms=rtt_ms, at_ms=at_ms))))
        if self._published_ns is not None:
            messages += self._observe(second, at_ms, self._published_ns)
            network.after(FORECAST_MS, self._forecast, second)
        if messages:
            publish(network, self._device, messages)
        network.after(1_000, self._tick)

    def _observe(
        self, second: int, at_ms: int, published_ns: dict[tuple[str, bytes], int]
    ) -> list[tuple[str, bytes]]:
        names = self._names
        line, reading = reading_at(self._number, second, self._network.now_ns)
        topic = topic_names.sensor_topic(**names, name=SENSOR_NAME)
        published_ns[topic, reading] = self._network.now_ns
        seen = [Sighting(car, "vehicle", APPROACHES[side], far) for car, side, far in line.stopped]
        messages = [
            (topic_names.obstacle_topic(**names, obstacle=name), encode(event))
            for name, event in self._tracker.update(seen, at_ms)
        ]
        if self._tracker.appeared != self._counted:
            self._counted = self._tracker.appeared
            count = Count(replicas={"1380457": (self._counted, 0)})
            messages.append((topic_names.count_topic(**names, name="obstacles"), encode(count)))
        return [*messages, (topic, reading)]

    def _forecast(self, second: int) -> None:
        random = self._network.random
        standing = [random.uniform(0, 9) for _ in range(4)]
        inference = Inference(
            name=MODEL,
            version="2",
            tick_s=float(second),
            horizon_s=30.0,
            forecast=tuple(round(each, 3) for each in standing),
            latency_ms=12.240819,
            state_age_ms=748.480188,
            at_ms=WALL_MS + self._network.now_ns // 1_000_000,
            outputs={"standing": [[round(each, 7) for each in standing]]},
        )
        topic = topic_names.inference_topic(**self._names, name=MODEL)
        publish(self._network, self._device, [(topic, encode(inference))])

    def _resources(self, at_ms: int) -> Resources:
        return Resources(
            cpu_percent=1.8871944713695865,
            rss_mb=99.237888,
            loop_lag_ms=1.275173999601975,
            temperature_c=None,
            at_ms=at_ms,
            release="0.17.0",
            runtime="ai_edge_litert",
            sensors={"sensor": "delivering"},
        )
