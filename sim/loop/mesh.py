"""A stand-in for brokers and mesh: links with delay, loss, queues, roams and partitions, and the product's own leases.

Messages keep their order and carry their true age. Nothing is sent twice. A device gets only the samples of the reports
that it does not read, and like a leaf only with the next tick. The checker still counts all reports as arrived at once,
so too narrow an interest is a violation.
"""

from __future__ import annotations

import asyncio
import operator
import time
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final

from flockmq_broker.api.node import LOGICAL_BITS
from flockmq_broker.api.topics import Delivered, classify
from flockmq_broker.mesh.events import DeliveryEvent
from flockmq_broker.mesh.limits import MS, TICK_MS
from flockmq_broker.mesh.tables.interests import Interests
from flockmq_broker.mesh.tables.sampler import Sampler
from flockmq_broker.mesh.wire.bundle import Message
from flockmq_broker.mesh.wire.expiry import Lease, with_lease
from flockmq_broker.node.leases import Leases
from flockmq_broker.topics.contract import delivery_policy
from sim.loop.clock import call_at, now_s
from sim.loop.plan import GATEWAY
from sim.randomness import stream

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from sim.loop.plan import Plan

__all__ = ["Links", "StandInNode"]

WILL_S: Final = 1.0
"""How long after a kill the gateway publishes a will."""
HELD_S_MAX: Final = 1.7
"""The length of a slow radio's queue. A message that would wait for longer is dropped."""
ROAM_EVERY_S: Final = 3.0


class Links:
    """The links between all devices."""

    def __init__(self, plan: Plan) -> None:
        self._plan, self._random = plan, stream(plan.seed, "links")
        self.in_dead_spot: set[str] = set()
        """The robots that have no radio where they are."""
        self._arrives_s: dict[tuple[str, str], float] = {}
        self._busy_s: dict[str, float] = {}
        """By device with a slow radio: when its queue, which all its links share, will be empty."""
        self.nodes: dict[str, StandInNode] = {}
        """The nodes that run."""

    def is_cut_off(self, device: str) -> bool:
        """Return whether a device reaches no other."""
        return device in self.in_dead_spot or bool(self._plan.fault("partition", device, now_s()))

    def arrival_s(self, origin: str, to: str) -> float | None:
        """Return when a message that is sent now arrives; None if it is lost."""
        plan, at_s = self._plan, now_s()
        if origin == to:
            return at_s
        delay_s = plan.delay_s * self._random.uniform(0.3, 1)
        for end in (origin, to):
            loss = plan.fault("loss", end, at_s)
            if self.is_cut_off(end) or (loss and self._random.random() < 0.1 + loss.severity / 2):
                return None
            if delay := plan.fault("delay", end, at_s):
                delay_s += 0.2 + 1.5 * delay.severity
        for end in (origin, to):
            if roam := plan.fault("roam", end, at_s):
                away_s = 0.15 + 1.35 * roam.severity - (at_s - roam.from_s) % ROAM_EVERY_S
                delay_s = max(delay_s, away_s)
            if slow := plan.fault("slow", end, at_s):
                sent_s = max(self._busy_s.get(end, at_s), at_s) + 0.02 + 0.2 * slow.severity
                if sent_s - at_s > HELD_S_MAX:
                    return None
                self._busy_s[end], delay_s = sent_s, max(delay_s, sent_s - at_s)
        after_s = self._arrives_s.get((origin, to), at_s) + 1e-6
        self._arrives_s[origin, to] = max(at_s + delay_s, after_s)
        return self._arrives_s[origin, to]


class StandInNode:
    """What the parts of one run of a device use of their node.

    Args:
        links: The links.
        device: The device's id.
        incarnation: The number of this run.
        on_command: Called with the device, topic and payload of what a subscriber here gets, and with the time at which
            it was sent, unless this device has made it up for another.
    """

    def __init__(
        self,
        links: Links,
        device: str,
        incarnation: int,
        on_command: Callable[[str, str, bytes, float | None], None],
    ) -> None:
        self._links, self.device, self.incarnation = links, device, incarnation
        self._on_command, self._clock = on_command, 0
        self._leases = Leases(device, self._to_subscribers, lambda _: None, lambda *_: False)
        self.leased_topics = SimpleNamespace(
            own=self._leases.own,
            other_writers=self._leases.other_writers,
            publish=self._publish_leased,
            subscribed=list,  # only the gateway follows the commands of others
        )
        self.stored_values = SimpleNamespace(restored=lambda _prefix: {})  # a run has no disk
        self.datagrams = SimpleNamespace(transport=None)
        self.steps = SimpleNamespace(are_steady=False, after_model=operator.call)
        self._wills: list[Any] = []
        self.clients = SimpleNamespace(
            wills=SimpleNamespace(
                register=lambda _session, _device, will, _keep_alive_s: self._wills.append(will),
                discard=lambda _: self._wills.clear(),
                client_returned=lambda *_, **__: None,
            )
        )
        self.demand = self.ingress = self.retained = self
        self.deliver: Callable[[Sequence[Delivered]], None] = lambda _: None
        self.reads: Callable[[str], bool] = lambda _: True
        self.interests, self._sampler, self.muted_topics = Interests(), Sampler(), 0
        self._withheld: dict[str, list[tuple[float, StandInNode, Delivered]]] = {}
        """By topic: where the last message was not sent, and when it would have arrived."""
        self.retained_messages: dict[str, Delivered] = {}
        self.sent: dict[str, tuple[float, dict[str, float]]] = {}
        """By topic: when the last message was sent, and when it arrives at each device."""

    @property
    def is_running(self) -> bool:
        """Whether this run of the device has not ended."""
        return self._links.nodes.get(self.device) is self

    def close(self) -> None:
        """End this run, and leave its wills to the gateway."""
        del self._links.nodes[self.device]
        self._leases.close()
        call_at(now_s() + WILL_S, self._publish_wills)

    def clock(self) -> int:
        """Return the hybrid clock."""
        self._clock = max(self._clock + 1, time.time_ns() // MS << LOGICAL_BITS)
        return self._clock

    def seconds_to_tick(self, period_s: float) -> float:
        """Return the period, since wake-ups cost nothing."""
        return period_s

    def has_subscribers(self, topic: str) -> bool:
        """Return False, since nobody asks for the map."""
        return False

    has_subscribers_below = has_subscribers

    def has_neighbours(self) -> bool:
        """Return True, since partitions only drop messages."""
        return True

    def entries(self, topic_filter: str) -> list[Any]:
        """Return nothing, since no operator has published a setting."""
        return []

    async def committed(self) -> None:
        """Return at once, since disks take no time."""

    def send_now(self, *, delivers: bool = True) -> None:
        """Do nothing, since each message is sent at once."""

    def serve(self, service: str, handler: object) -> None:
        """Do nothing, since no device calls another."""

    def review_interest(self) -> None:
        """Do nothing, since `reads` is asked for each report."""

    def sample(self, topic: str, interval_ms: int, *, is_news: bool = False) -> None:
        """See `Demand.sample`."""
        self._sampler.set_interval(topic, interval_ms)
        if is_news:
            self._sampler.hurry(topic)
            self._repeat_samples()

    def _may_skip(self, topic: str, payload: bytes) -> bool:
        message = Message(
            1, 0, delivery_policy(topic, payload, 0, retained=False).lifetime_ms, 0, topic, payload
        )
        return self._sampler.may_skip(0, message, time.monotonic_ns())

    def _repeat_samples(self) -> None:
        for each in self._sampler.take_due(time.monotonic_ns()) if self.is_running else ():
            for at_s, node, message in self._withheld.pop(each.message.topic):
                late_s = (time.monotonic_ns() - each.published_ns) / 1e9
                call_at(_next_tick_s(at_s + late_s), node._receive, message)

    def retained_value(self, topic: str) -> bytes | None:
        """Return a retained value of this device."""
        return self.retained_messages[topic].payload if topic in self.retained_messages else None

    def publish_nowait(
        self,
        topic: str,
        payload: bytes,
        *,
        qos: int = 0,
        retained: bool = False,
        properties: bytes = b"",
        since_ns: int = 0,
    ) -> int:
        """Publish a message. Only what concerns the floor leaves the device, which saves time."""
        assert not since_ns, "no client is simulated, so nothing waits to be read"
        row = classify(topic)
        message = self._message(topic, payload, properties, retained=retained or bool(row.retained))
        if not self.is_running:
            return message.clock
        if message.retained:
            self.retained_messages[topic] = message
        self._to_subscribers(topic, payload)
        asyncio.get_running_loop().call_soon(self._receive, message)
        arrivals_s = {self.device: now_s()}
        may_skip, self._withheld[topic] = (
            row.name == "tracks" and self._may_skip(topic, payload),
            [],
        )
        for name, node in self._links.nodes.items() if row.name in {"tracks", "floor"} else ():
            if name not in {self.device, GATEWAY} and (
                at_s := self._links.arrival_s(self.device, name)
            ):
                arrivals_s[name] = at_s
                if row.name != "tracks" or node.reads(topic):
                    call_at(at_s, node._receive, message)
                elif may_skip:
                    self._withheld[topic].append((at_s, node, message))
                else:
                    call_at(_next_tick_s(at_s), node._receive, message)
        if self._withheld[topic]:
            wait_ns = self._sampler.skipped[topic].due_ns - time.monotonic_ns() + MS
            call_at(now_s() + wait_ns / 1e9, self._repeat_samples)
        self.sent[topic] = now_s(), arrivals_s
        return message.clock

    def _publish_leased(self, topic: str, payload: bytes, left_ms: int, fallback: bytes) -> None:
        """Publish a command, here and at the gateway."""
        if not self.is_running:
            return
        lease = Lease(left_ms, time.monotonic_ns() // MS + left_ms, fallback)
        self._to_subscribers(topic, payload, now_s())
        self._leases.hold_own(topic, payload, lease)
        gateway = self._links.nodes.get(GATEWAY)
        if gateway and (at_s := self._links.arrival_s(self.device, GATEWAY)):
            message = self._message(topic, payload, with_lease(lease), retained=False)
            call_at(at_s, gateway._receive_leased, message, now_s())

    def _message(
        self, topic: str, payload: bytes, properties: bytes, *, retained: bool
    ) -> Delivered:
        return Delivered(
            self.device, self.incarnation, self.clock(), 0, topic, payload, retained,
            rebuild=False, published_ns=0 if retained else time.monotonic_ns(), properties=properties,
        )  # fmt: skip

    def _receive(self, message: Delivered) -> None:
        if self.is_running:
            self.deliver([message])

    def _receive_leased(self, message: Any, sent_s: float | None) -> None:
        event = DeliveryEvent(
            message.origin,
            message.incarnation,
            [message],
            rebuild=False,
            published_ns=message.published_ns,
        )
        if self._leases.admit(message, event):
            self._to_subscribers(message.topic, message.payload, sent_s)

    def _to_subscribers(self, topic: str, payload: bytes, sent_s: float | None = None) -> None:
        self._on_command(self.device, topic, payload, sent_s)

    def _publish_wills(self) -> None:
        if self.device not in self._links.nodes and (gateway := self._links.nodes.get(GATEWAY)):
            for will in self._wills:
                gateway._to_subscribers(will.topic, will.payload)


def _next_tick_s(at_s: float) -> float:
    tick_s = TICK_MS / 1_000
    return (at_s // tick_s + 1) * tick_s
