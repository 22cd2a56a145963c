"""Publishes what a device reports regularly: heartbeat, presence, counts, links and resources."""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Final, Protocol

from flockmq.agent.limits import RELEASE_CHARACTERS_MAX, RUNTIME_CHARACTERS_MAX
from flockmq.agent.messages import Heartbeat, Resources
from flockmq.agent.publishing.counts import Counts
from flockmq.agent.publishing.link_topics import LinkTopics
from flockmq.agent.publishing.resources import CpuMeter, rss_mb, temperature_c
from flockmq.agent.world.liveness import heartbeat_seconds
from flockmq.broker import topic_names
from flockmq.version import version

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable

    from flockmq.agent.payloads.problem import Problem
    from flockmq.agent.publishing.presence import Presence
    from flockmq.agent.publishing.publisher import Publisher
    from flockmq.agent.world.world import World

__all__ = ["PeriodicPublisher"]

HEARTBEAT_S: Final = 1.0
"""The interval of heartbeats in a small fleet (agent/world/liveness.py)."""
SLOW_S: Final = 5.0
"""Interval of resources, half their lifetime on the mesh, and of the check for changed links."""
FORMER_NEIGHBOURS_MAX: Final = 256
"""Devices without a link that this one may have to declare lost: four times the links of a hub. Guess."""
FORMER_RULES_S: Final = 60.0
"""From then on a device deletes alerts of removed rules; another one with the rule may have been restarted with it."""
LOST_FROM_S: Final = 7.0
"""No device is declared lost earlier after the start: two of its heartbeats need time to arrive."""
COUNT_FROM_S: Final = 5.0
"""No counts are published earlier after the start, or while the mesh is joining. A device that lost its disk must first
receive its old counts, since its next publish replaces them.
"""
COUNT_ALONE_FROM_S: Final = 15.0
"""The same for a device that finds no other. Guess."""


class Offers(Protocol):
    """What a device does for others, such as running models."""

    def offered(self) -> frozenset[str]:
        """Return the ids of what it offers."""

    def add_offers(self, resources: Resources) -> Resources:
        """Return its resources with what it offers."""


class PeriodicPublisher:
    """Publishes one device's regular reports.

    Args:
        publisher: The device's publisher.
        world: The device's world.
        presence: Creates status messages.
        worker_pid: Returns the inference worker's process id, for its memory.
        neighbours: Configured neighbours, which this device declares lost if they do not appear.
    """

    def __init__(
        self,
        publisher: Publisher,
        world: World,
        presence: Presence,
        worker_pid: Callable[[], int | None],
        neighbours: Iterable[str],
    ) -> None:
        self._publisher = publisher
        self._node = publisher.node
        self._site, self._device = publisher.site, publisher.device
        self._world = world
        self._presence = presence
        self._worker_pid = worker_pid
        self.links = LinkTopics(publisher, world)
        self._links_up: set[str] = set()
        self._links_lost: dict[str, None] = dict.fromkeys(neighbours)
        self.counts = Counts(publisher, world)
        """The counters that this device adds to."""
        self._sequence = 0
        self._seconds_silent = 0
        """Since the last heartbeat."""
        self._loop_lag_ms = 0.0
        self._cpu = CpuMeter()
        self.offers: Offers | None = None
        """What this device does for others, published with its resources."""
        self.models: Collection[str] = ()
        """The names on `model-status/` of the models that this device follows."""
        self.runtime: Callable[[], str] = str
        """Returns what the device's own model runs on."""
        self.sensors: Callable[[], dict[str, str]] = dict
        """Returns the state of each sensor."""
        self.problems: Callable[[], tuple[Problem, ...]] = tuple
        """Returns what is wrong with the device."""
        self.rules: tuple[str, ...] = ()
        """The names of the device's rules."""
        self.hourly: tuple[str, ...] = ()
        """The names under which the device publishes hourly counts."""
        self.lessons: Collection[str] = ()
        """The names of the models about which the device shares lessons."""
        self._tells_rules = False
        """Whether a new neighbour may not know them."""
        self._release = version()[:RELEASE_CHARACTERS_MAX]
        self._offered: frozenset[str] = frozenset()
        self._started_ns = time.monotonic_ns()

    @property
    def uptime_s(self) -> float:
        """Seconds since the device was created."""
        return (time.monotonic_ns() - self._started_ns) / 1e9

    def on_link(self, peer: str, up: bool) -> None:  # noqa: FBT001 - called by the node
        """Note that a link to a neighbour went up or down."""
        if up:
            self._links_up.add(peer)
            self._tells_rules = bool(self.rules)
            self._links_lost.pop(peer, None)
        else:
            self._links_up.discard(peer)
            self._links_lost[peer] = None
            if len(self._links_lost) > FORMER_NEIGHBOURS_MAX:
                del self._links_lost[next(iter(self._links_lost))]
            self._world.liveness.link_lost(peer)
            self.links.publish_down(peer)

    async def run(self) -> None:
        """Publish until cancelled."""
        slow_at = 0.0
        while True:
            before = time.monotonic()
            self._publish_often()
            if before >= slow_at:
                slow_at = before + SLOW_S
                self._publish_slow()
            await asyncio.sleep(HEARTBEAT_S)
            lag_s = max(0.0, time.monotonic() - before - HEARTBEAT_S)
            self._loop_lag_ms = lag_s * 1000
            self._world.liveness.loop_lag(int(lag_s * 1e9))
            if lag_s > HEARTBEAT_S:
                self._world.liveness.exclude_pause(int(lag_s * 1e9), time.monotonic_ns())

    def _publish_often(self) -> None:
        now_ms = self._publisher.now_ms()
        self._world.expire_until(time.monotonic_ns())
        self._seconds_silent += 1
        if self._seconds_silent >= self._heartbeat_seconds():
            self._seconds_silent = 0
            self._publish_heartbeat(now_ms)
        self._publish_presence(now_ms)
        self.publish_count()
        self.counts.publish_totals()
        has_news = self.offers is not None and self.offers.offered() != self._offered
        if has_news or self._tells_rules:
            self._publish_resources()

    def _heartbeat_seconds(self) -> int:
        """Return the interval of this device's heartbeats.

        Release 0.1.0, whose resources do not name the release, would declare devices lost that send fewer.
        """
        world = self._world.snapshot()
        heard = map(world.resources.get, world.alive(time.monotonic_ns()))
        if any(each is not None and not each.message.release for each in heard):
            return 1
        return heartbeat_seconds(len(world.peers))

    def _publish_heartbeat(self, now_ms: int) -> None:
        self._sequence += 1
        self._publisher.publish(
            topic_names.heartbeat_topic(site=self._site, device=self._device),
            Heartbeat(
                at_ms=now_ms,
                incarnation=self._node.incarnation,
                uptime_s=self.uptime_s,
                links=len(self._links_up),
                sequence=self._sequence,
            ),
        )

    def _publish_presence(self, now_ms: int) -> None:
        """Publish this device's status if the fleet has it wrong, and declare silent neighbours lost."""
        snapshot = self._world.snapshot()
        answer = self._presence.refute(snapshot.status.get(self._device), now_ms)
        if answer is not None:
            self._publisher.publish(
                topic_names.status_topic(site=self._site, device=self._device), answer
            )
        if self.uptime_s < LOST_FROM_S:
            return
        lost = self._presence.lost(self._links_lost, snapshot, time.monotonic_ns(), now_ms)
        for name, status in lost:
            self._publisher.publish(topic_names.status_topic(site=self._site, device=name), status)

    def publish_count(self) -> None:
        """Publish what was counted since the last time."""
        if self._may_count():
            self.counts.publish()

    def _may_count(self) -> bool:
        uptime_s = self.uptime_s
        if self._node.joining:
            return uptime_s >= COUNT_ALONE_FROM_S
        return uptime_s >= COUNT_FROM_S

    def _publish_slow(self) -> None:
        self._publish_resources()
        self.links.publish_changes()
        self._delete_former()
        if self.uptime_s >= FORMER_RULES_S:
            self._delete_former_alerts()

    def _delete_former(self) -> None:
        """Delete what this device has published under names that device.toml no longer has."""
        world = self._world.snapshot()
        for published, names, topic in (
            (world.model_status, self.models, topic_names.model_status_topic),
            (world.hourly, self.hourly, topic_names.hourly_topic),
            (world.lessons, self.lessons, topic_names.lesson_topic),
        ):
            for device, name in published:
                if device == self._device and name not in names:
                    self._publisher.delete(topic(site=self._site, device=device, name=name))

    def _delete_former_alerts(self) -> None:
        """Delete this device's alerts of rules that neither it nor any living device has."""
        world = self._world.snapshot()
        if not any(heard.message.by == self._device for heard in world.alerts.values()):
            return
        heard_of = map(world.resources.get, world.alive(time.monotonic_ns()))
        rules = {rule for each in heard_of if each is not None for rule in each.message.rules}
        rules.update(self.rules)
        for (rule, device, name), heard in world.alerts.items():
            if heard.message.by == self._device and rule not in rules:
                self._publisher.delete(
                    topic_names.alert_topic(site=self._site, rule=rule, device=device, name=name)
                )

    def _publish_resources(self) -> None:
        self._tells_rules = False
        worker = self._worker_pid()
        resources = Resources(
            cpu_percent=self._cpu.percent(),
            rss_mb=rss_mb() + (rss_mb(worker) if worker else 0.0),
            loop_lag_ms=self._loop_lag_ms,
            temperature_c=temperature_c(),
            at_ms=self._publisher.now_ms(),
            release=self._release,
            runtime=self.runtime()[:RUNTIME_CHARACTERS_MAX],
            sensors=self.sensors(),
            rules=self.rules,
            problems=self.problems(),
        )
        if self.offers is not None:
            self._offered = self.offers.offered()
            resources = self.offers.add_offers(resources)
        topic = topic_names.resources_topic(site=self._site, device=self._device)
        self._publisher.publish(topic, resources)
