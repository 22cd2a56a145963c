"""An MQTT bridge: joins the clients of a foreign broker to the mesh.

Messages on topics that match `in` enter the mesh, and messages on topics that match `out` leave it.

This device is a client of the foreign broker, with MQTT 5 if the broker supports it (`dialler.py`).
It then subscribes with No Local and Retain As Published: the broker does not return the bridge's own messages, and
keeps the RETAIN flag of others. With MQTT 3.1.1, the bridge bit (protocol level 0x84) has the same effect. If a broker
supports neither, such as nats-server, the device filters out its own echoes (`echo.py`). A message
on a topic with a retained value is then treated as retained, since these brokers do not pass RETAIN to existing
subscribers.

Loop prevention: an inbound message carries the bridge's mark through the mesh, and no device with a bridge of the same
name sends it out again. These devices are the bridge's gateways. One of them is active
(`election/announcements.py`); the others stay connected on standby.

An inbound QoS 1 message is acknowledged once it is stored on this device, and not while the mesh is full. An outbound
QoS 1 message stays on disk until its PUBACK (`outbound/backlog.py`). Delivery over a bridge is
therefore at least once: a message is repeated if the connection breaks before its acknowledgement, or another gateway
takes over. The session at the foreign broker is persistent, so messages are queued there while this device is
disconnected. It is ended only when another gateway has its messages (`inbound/handover.py`).
Retained values are reconciled whenever they may differ (`retained/sync.py`).

All bridges of one name must lead to the same foreign broker. If the broker is unreachable or rejects the connection,
the bridge logs the reason and retries with jitter. A message that the mesh cannot carry is counted, acknowledged and
dropped.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from contextlib import suppress
from functools import partial
from hashlib import blake2b
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol

from flockmq_broker.base.errors import Refused, Unreachable
from flockmq_broker.base.files.os_errors import error_text
from flockmq_broker.base.logs import get_logger
from flockmq_broker.base.runtime.host_lookup import HostLookup
from flockmq_broker.base.runtime.tasks import start_task
from flockmq_broker.mesh.limits import MS
from flockmq_broker.mqtt import packets
from flockmq_broker.mqtt.broker_packets import read_puback
from flockmq_broker.optional.bridge.client.mqtt_client import reconnect_forever
from flockmq_broker.optional.bridge.dialler import BridgeDialler, MqttVersion, end_session
from flockmq_broker.optional.bridge.election.announcement_topics import AnnouncementTopics
from flockmq_broker.optional.bridge.election.announcements import (
    ANNOUNCEMENT_MS,
    GATEWAYS_MAX,
    RETURN_MS,
    GatewayElection,
)
from flockmq_broker.optional.bridge.filters import BridgeFilters, Filter
from flockmq_broker.optional.bridge.inbound.handover import SessionHandover
from flockmq_broker.optional.bridge.inbound.receiver import InwardForwarder, InwardOwner, InwardRole
from flockmq_broker.optional.bridge.outbound.backlog import Backlog
from flockmq_broker.optional.bridge.outbound.gaps import CALL_S, GapFiller
from flockmq_broker.optional.bridge.outbound.pace import NO_LIMITS, RateLimits
from flockmq_broker.optional.bridge.outbound.progress import GatewayProgress
from flockmq_broker.optional.bridge.outbound.sender import OutwardForwarder, OutwardOwner
from flockmq_broker.optional.bridge.prefixes import NO_PREFIXES, TopicPrefixes
from flockmq_broker.optional.bridge.retained.query import RetainedQuery
from flockmq_broker.optional.bridge.retained.sync import RetainedSync
from flockmq_broker.optional.bridge.state_files import pending_retained, responsibility, sent_ranges
from flockmq_broker.security.acl.permissions import client_may_publish
from flockmq_broker.server.clients.shared_subscriptions.filters import matched_filter
from flockmq_broker.server.extension import Extension
from flockmq_broker.server.statistics import BridgeStatistics
from flockmq_broker.storage.delivery_log.continuity import RunTracker
from flockmq_broker.storage.delivery_log.readings_call import SERVICE

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from pathlib import Path
    from random import Random

    from flockmq_broker.mesh.events import Event
    from flockmq_broker.optional.bridge.client.mqtt_client import BrokerAddress, Client
    from flockmq_broker.optional.bridge.election.announcements import GatewayAnnouncement
    from flockmq_broker.optional.bridge.node_interface import Demand
    from flockmq_broker.server.clients.broker import EmbeddedBroker
    from flockmq_broker.storage.delivery_log.cursor import LogCursor
    from flockmq_broker.topics.delivered import Delivered

__all__ = ["Bridge", "BridgeAt", "BridgeStatistics", "Filter"]

logger = get_logger(__name__)

ROLE_S: Final = 0.1
"""Interval at which the device checks whether it is active. A takeover may be delayed by this much."""
STORE_S: Final = 1.0
"""Interval for storing the responsibility and the topics of unsent retained values. A power cut may lose more
recent changes."""
STORE_SENT_S: Final = 600.0
"""Interval for storing this gateway's sent ranges, which change constantly and only avoid duplicates. The value is an
estimate."""
REJECTED_S: Final = 3600.0
"""Interval after which the bridge forgets rejections, and may send rejected values again. The value is an estimate."""


class BridgeAt(NamedTuple):
    """The configuration of a bridge: the foreign broker, and the topics exchanged with it."""

    name: str
    """The bridge's name, which is the same on all devices that are attached to this broker."""
    site: str
    address: BrokerAddress
    inward: tuple[Filter, ...]
    outward: tuple[Filter, ...]
    memory: Path | None = None
    """The path for the state files of `state_files.py`; None: nothing is stored."""
    limits: RateLimits = NO_LIMITS
    prefixes: TopicPrefixes = NO_PREFIXES
    """The filters are written without these prefixes."""
    client_id: str = "flockmq-{device}-{name}"


class BridgeOwner(InwardOwner, OutwardOwner, Protocol):
    """The part of the node's interface that a bridge uses."""

    old_values: set[int] | None
    """See `BrokerNode.old_values`."""
    callers: dict[str, Callable[..., Awaitable[Any]]]
    """See `BrokerNode.callers`."""

    @property
    def clients(self) -> EmbeddedBroker:
        """The embedded broker, which owns the delivery log."""

    @property
    def incarnation(self) -> int:
        """A number that is higher after each boot."""

    def subscribe(
        self,
        callback: Callable[[list[Delivered]], None],
        *,
        prefixes: tuple[str, ...] = (),
        takes_samples: bool = False,
    ) -> None:
        """See `BrokerNode.subscribe`."""

    @property
    def demand(self) -> Demand:
        """See `BrokerNode.demand`."""

    def watch_events(self, callback: Callable[[Event], None]) -> None:
        """Call back with each event of the mesh before it is routed."""


class Bridge(Extension):
    """This device's attachment to one foreign broker.

    Args:
        device: This device's id.
        at: The broker's address and the topic filters.
        owner: The node.
        random: Source of jitter.
        secured: Whether the device belongs to a fleet with identities.
    """

    TASK = "bridge"

    def __init__(
        self, device: str, at: BridgeAt, owner: BridgeOwner, random: Random, *, secured: bool
    ) -> None:
        self._device = device
        self._at = at
        self._owner = owner
        self._random = random
        via = _mark(at.name)
        self._lookup = HostLookup(at.address.host, at.address.port)
        self._election = GatewayElection(device, time.monotonic_ns())
        self._announcement_topics = AnnouncementTopics(at.site, device, at.name)
        self._counters: Counter[str] = Counter()
        # Clients of the foreign broker may publish what a program on this device may.
        may_publish = partial(client_may_publish, device=device, client=None, secured=secured)
        inward, outward = (
            _in_mesh(direction, at.prefixes) for direction in (at.inward, at.outward)
        )
        filters = BridgeFilters(inward, outward, self._announcement_topics.include, at.prefixes)
        self._filters = filters
        for inward_filter in inward:
            if matched_filter(inward_filter.topic_filter).startswith("$"):
                text = "%s: bridge %s: no messages are imported for %s; move its first level into remote_prefix"
                logger.warning(text, device, at.name, inward_filter.topic_filter)
        self._pending, self._sent = pending_retained(at.memory), sent_ranges(at.memory)
        self._progress = GatewayProgress(self._sent.value)
        self._log = log = owner.clients.log
        if log.runs is None:  # shared by all bridges
            log.runs = RunTracker(device, lambda: owner.incarnation)
            owner.watch_events(log.on_event)
        cursor, cursor_with_keep = _cursors(at.name, filters, via, owner.clients)
        self._gaps = GapFiller(log, cursor_with_keep, self._call_source, self._keeps_readings)
        owner.watch_events(self._gaps.on_event)
        self._backlogs = [
            Backlog(log, cursor, self._progress),
            Backlog(log, cursor_with_keep, self._progress, self._gaps),
        ]
        self._backlogs[0].follows_keep_to = _when_keep_was_removed(
            filters, cursor, cursor_with_keep
        )
        self._outward = OutwardForwarder(
            filters,
            owner,
            via,
            self._on_sent,
            self._counters,
            self._pending.value,
            self._backlogs,
            at.limits,
        )
        self._last_positions: tuple[list[int], int] = [], 0
        """The positions of the backlogs, and when they were first seen, for detecting a stall."""
        self._inward = InwardForwarder(
            filters,
            owner,
            self._outward,
            via,
            may_publish,
            self._note_old,
            at.address.timers.timeout_s,
        )
        self._responsibility = responsibility(at.memory)
        self._handover = SessionHandover(device, self._responsibility, self._inward)
        client_id = at.client_id.replace("{device}", device).replace("{name}", at.name)
        self._dialler = BridgeDialler(client_id, self._lookup, at.address)
        query = RetainedQuery(self._dialler.connect_query, at.prefixes)
        self._sync = RetainedSync(filters, owner, self._inward, self._outward, query)
        self._syncing: asyncio.Task[None] | None = None
        """Runs while this device is active and connected."""
        self._client: Client | None = None
        """None while disconnected."""
        self._subscribed: MqttVersion | None = None
        """The MQTT version under which the broker accepted all subscriptions of this session; None if it has not."""
        self._role_changes = 0
        self._keeps_role_until_ns = 0
        """Until when this device stays active while it reconnects, because the broker has hung up on a message."""
        self._terms: dict[str, tuple[str, tuple[int, int] | None]] = {}
        """The state and the term in the last announcement of each other gateway."""
        self._last_failure = "not tried yet"
        self._silent_s = 0.0
        """See `Client.silent_s`, for the last connection."""
        owner.subscribe(self._on_announcements, prefixes=(self._announcement_topics.prefix,))
        owner.subscribe(self._on_delivered, takes_samples=True)
        owner.demand.add_reader(lambda topic: self._filters.outward_qos(topic) is not None)

    async def run(self) -> None:
        """Stay attached until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._update_role_forever(), name=f"{self._device} bridge's role")
            group.create_task(self._store_forever(), name=f"{self._device} bridge's store")
            group.create_task(self._gaps.watch_sources(), name=f"{self._device} bridge's gaps")
            for backlog in self._backlogs:
                group.create_task(
                    backlog.run(self._outward.flush), name=f"{self._device} bridge's backlog"
                )
            await self._connect_forever()

    async def stop(self) -> None:
        """See `leave`."""
        self.leave()

    def leave(self) -> None:
        """Let another device take over, and disconnect. Call it before the node's last flush."""
        self._outward.settle()
        self._publish_announcement(
            self._election.resign(self._progress.next_report(everything=False))
        )
        self._pending.value = self._outward.unsent_topics()
        self._sent.value = self._progress.ranges()
        self._pending.try_write()
        self._sent.try_write()
        self._responsibility.try_write()
        self._deactivate()
        if self._client is not None:
            self._client.disconnect()
            self._client = None

    def _keeps_readings(self, device: str) -> bool:
        return self._filters.keeps_some(f"flock/v1/{self._at.site}/sensor/{device}/+")

    async def _call_source(self, device: str, request: bytes) -> bytes:
        if (call := self._owner.callers.get(self._at.site)) is None:
            raise Unreachable(
                device, SERVICE, f"{self._device} cannot make calls in site {self._at.site}"
            )
        answer = await call(device, SERVICE, request, timeout=CALL_S, binary=True, repeatable=True)
        return bytes(answer)

    def _note_old(self, clock: int) -> None:
        if self._owner.old_values is not None:
            self._owner.old_values.add(clock)

    def statistics(self) -> BridgeStatistics:
        """Return the bridge's state and counters."""
        state = "active" if self._election.active and self._inward.is_subscribed else "standby"
        self._outward.settle()
        queue = self._outward.queue
        counters = self._counters + self._inward.counters
        counters.update(
            out=queue.acknowledged,
            out_dropped=sum(backlog.dropped for backlog in self._backlogs),
            out_expired=queue.expired,
            out_refused=queue.rejected,
            in_filters_refused=len(self._inward.subscriptions.refused),
            claims_invalid=self._election.invalid,
        )
        counters.update({f"out_by_{name}": n for name, n in self._progress.left_to.items()})
        return BridgeStatistics(
            name=self._at.name,
            address=str(self._lookup),
            state=state if self._client is not None else "away",
            last_failure=self._last_failure
            or self._possible_loss
            or self._refusal
            or self._warning
            or self._outward.blocked_by
            or self._outward.last_rejected
            or self._outward.slowed_by,
            knows_bridges=self._omits_own,
            waiting=self._outward.waiting,
            counters={name: count for name, count in sorted(counters.items()) if count},
            mqtt=self._dialler.version.value if self._client is not None else "",
            silent_s=self._silent_s if self._client is None else 0.0,
        )

    def obstacle(self, topic: str) -> str:
        """Return why messages on a topic do not reach the foreign broker; empty if they do."""
        if self._filters.outward_qos(topic) is None:
            if self._filters.enters(topic):
                return "this topic is bridged only inwards: no filter in `out` matches"
            return "no filter in `in` or `out` matches"
        if self._client is None:
            return f"it is not connected: {self._last_failure}"
        return ""

    # Connection.

    async def _connect_forever(self) -> None:
        await asyncio.sleep(self._election.listen_s)
        await reconnect_forever(self._run_connection, self._random)

    async def _run_connection(self) -> None:
        """Connect, and return when the attempt has failed or the connection has closed."""
        try:
            client = await self._connect_session()
            self._on_connected(client)
            await client.closed
            self._log_failure(client.failure)
        except (OSError, ValueError, OverflowError) as error:
            self._keeps_role_until_ns = 0
            self._dialler.on_failure(error)
            self._log_failure(error_text(error))

    async def _connect_session(self) -> Client:
        """Connect with this device's persistent session, clearing it first if another gateway has its messages."""
        if self._handover.may_end_session(self._election.others(time.monotonic_ns())):
            await end_session(await self._dialler.connect(self, clean=True))
            self._subscribed = None
        return await self._dialler.connect(self, clean=False)

    def _on_connected(self, client: Client) -> None:
        if client.closed.done():
            return
        self._client, client.on_received = client, self._on_received
        client.pause(paused=self._inward.is_full)
        self._last_failure, self._keeps_role_until_ns = "", 0
        version = self._dialler.version
        if not client.session_present:
            self._inward.copies.forget_expected()
        if not client.session_present or self._subscribed is not version:
            self._subscribed = None
        text = "%s: bridge %s is connected to %s with MQTT %s"
        logger.info(text, self._device, self._at.name, self._lookup, version.value)
        self._announce_role()

    def _log_failure(self, reason: str) -> None:
        if reason != self._last_failure:
            self._last_failure = reason
            text = "%s: bridge %s is not connected to %s: %s"
            logger.info(text, self._device, self._at.name, self._lookup, reason)

    # Called by the connection (`Handler`).

    def packet(self, kind: int, flags: int, body: bytes) -> None:
        """Handle a packet from the foreign broker."""
        if kind == packets.PUBACK:
            if len(body) > 2 and self._mqtt5:  # it has a reason code
                self._outward.on_acknowledged(*read_puback(body))
            else:
                self._outward.on_acknowledged(packets.parse_packet_id(body))
        elif kind in {packets.PUBLISH, packets.OVERSIZED}:
            oversized = kind == packets.OVERSIZED
            self._inward.on_publish(flags, body, mqtt5=self._mqtt5, oversized=oversized)
            if self._inward.is_full and self._client is not None:
                self._client.pause(paused=True)
        elif kind == packets.SUBACK:
            before = self._refusal
            self._inward.on_suback(body, mqtt5=self._mqtt5)
            is_complete = self._inward.is_subscribed and self._inward.role is InwardRole.ACTIVE
            self._subscribed = self._dialler.version if is_complete and not self._refusal else None
            if self._refusal not in {"", before}:
                logger.warning("%s: bridge %s: %s", self._device, self._at.name, self._refusal)

    @property
    def _refusal(self) -> str:
        """A warning if the broker refuses filters of `in`."""
        refused = "; ".join(self._inward.subscriptions.refused.values())
        return refused and f"the broker rejects a subscription to {refused}; see its access rules"

    @property
    def _mqtt5(self) -> bool:
        """Whether the present connection uses MQTT 5."""
        return self._dialler.version is MqttVersion.MQTT5

    @property
    def _omits_own(self) -> bool:
        """Whether the broker suppresses echoes of this device's messages."""
        return self._dialler.version is not MqttVersion.MQTT311

    def _on_received(self) -> None:
        """Send the next messages, now that PUBACKs have freed in-flight slots."""
        if not self._outward.queue.is_nearly_full:
            self._outward.send()
        if self._progress.is_due:
            self._announce_role()

    def writable(self) -> None:
        """Resume sending, since the connection is writable again."""
        self._outward.flush()

    def lost(self) -> None:
        """Stop exchanging messages, since the connection has closed."""
        if self._client is not None:
            self._silent_s = self._client.silent_s
            is_refusal = self._client.closed_by_broker and bool(self._outward.queue.sent_ids())
            if is_refusal and self._election.active:
                # Another gateway would meet the same refusal, and begin anew to collect evidence about it.
                self._keeps_role_until_ns = time.monotonic_ns() + RETURN_MS * MS
            self._sync.on_lost(self._client)
            self._outward.close(
                by_broker=self._client.closed_by_broker, code=self._client.disconnected_for
            )
        self._deactivate()
        self._client = None
        self._update_role()

    # Role: active or standby.

    async def _update_role_forever(self) -> None:
        while True:
            self._update_role()
            self._outward.flush()
            now_ns = time.monotonic_ns()
            self._inward.expire_copies(now_ns)
            self._handover.update(now_ns)
            if self._client is not None:
                # Another gateway could take over, so it waits to learn of a lost connection.
                self._client.is_idle = not self._terms and not self._outward.queue
                self._inward.subscriptions.retry(self._client, now_ns)
            asks = self._is_stuck(now_ns) or len(self._outward.queue) > 0 or self._warning != ""
            if self._election.is_due(now_ns, asks=asks or self._is_awaited(now_ns)):
                self._announce_role()
            await asyncio.sleep(ROLE_S)

    def _is_stuck(self, now_ns: int) -> bool:
        """Return whether a backlog's position has not advanced for an announcement's lifetime."""
        positions = [backlog.cursor.position for backlog in self._backlogs if backlog.waiting]
        if not set(positions) & set(self._last_positions[0]):
            self._last_positions = positions, now_ns
        return now_ns - self._last_positions[1] > ANNOUNCEMENT_MS * MS

    def _is_awaited(self, now_ns: int) -> bool:
        """Return whether another gateway waits to hear that this one has ended its session."""
        sessions = (announcement.session for announcement in self._election.others(now_ns).values())
        return any(
            session and self._device in {session.awaits, *session.relieved} for session in sessions
        )

    def _announce_role(self) -> None:
        has_all = bool(self._election.others(time.monotonic_ns()))
        announcement = self._election.announcement(
            connected=self._client is not None,
            behind_ms=self._outward.behind_ms(),
            sent=self._progress.next_report(everything=has_all),
            has_all=has_all,
            filters=self._filters.both if has_all else None,
            prefixes=self._at.prefixes if has_all else NO_PREFIXES,
            term=(self._owner.incarnation, self._role_changes) if has_all else None,
            session=self._handover.announcement(time.monotonic_ns()),
        )
        self._publish_announcement(announcement)

    def _update_role(self) -> None:
        """Start or stop exchanging messages, depending on the announcements."""
        now_ns = time.monotonic_ns()
        client = self._client
        is_attached = client is not None or now_ns < self._keeps_role_until_ns
        has_changed = self._election.update(now_ns, connected=is_attached)
        self._role_changes += has_changed
        others = {} if self._election.active else self._election.others(now_ns)
        active_device = next((name for name in others if others[name].state == "active"), "")
        active = others.get(active_device)
        if active is None and self._syncing is None:
            self._outward.close()  # a standby may have been sending what the active device had missed
        self._outward.update_role(active)
        if active is not None:
            self._subscribed = None  # so that the broker sends its retained values at a takeover
            self._sync.on_other_gateway()
            if client is not None and not self._outward.is_open:
                self._outward.open(client)
        if client is None:
            return
        if self._election.active and self._syncing is None:
            self._activate(client)
        elif has_changed:
            self._deactivate()
            client.close("another device is active for this bridge")
        elif active and self._inward.role is InwardRole.UNDECIDED and not client.failure:
            self._handover.stand_by(client, active_device, active, omits_own=self._omits_own)

    def _activate(self, client: Client) -> None:
        """Start exchanging messages."""
        logger.info("%s: this device is now active for bridge %s", self._device, self._at.name)
        self._handover.take_over(time.monotonic_ns())
        if possible_loss := self._possible_loss:
            logger.warning("%s: bridge %s: %s", self._device, self._at.name, possible_loss)
        self._inward.open(
            client,
            omits_own=self._omits_own,
            # If queries are impossible, subscribe again so that the broker resends its retained values.
            is_subscribed=self._subscribed is not None and self._sync.may_query,
        )
        name = f"{self._device} bridge {self._at.name}'s retained values"
        self._syncing = start_task(self._sync.run(client), name)

    def _deactivate(self) -> None:
        """Stop exchanging messages."""
        if self._syncing is not None:
            self._syncing.cancel()
            self._syncing = None
        self._inward.close()
        self._handover.on_disconnected()
        self._outward.close()

    def _publish_announcement(self, announcement: bytes) -> None:
        try:
            self._owner.publish_nowait(self._announcement_topics.own, announcement)
        except Refused:
            self._counters["claims_refused"] += 1

    # Messages.

    async def _store_forever(self) -> None:
        """Periodically write the state files, and forget rejections every REJECTED_S."""
        loop = asyncio.get_running_loop()
        retry_s, store_sent_s = loop.time() + REJECTED_S, loop.time() + STORE_SENT_S
        while True:
            await asyncio.sleep(STORE_S)
            self._pending.value = self._outward.unsent_topics()
            if loop.time() >= store_sent_s:
                self._sent.value, store_sent_s = self._progress.ranges(), loop.time() + STORE_SENT_S
            for memory in (self._pending, self._sent, self._responsibility):
                if memory.is_due:
                    with suppress(RuntimeError):  # no thread can be started now
                        await asyncio.to_thread(memory.try_write)
            if loop.time() >= retry_s:
                self._outward.forget_rejected()
                retry_s = loop.time() + REJECTED_S

    def _on_delivered(self, batch: list[Delivered]) -> None:
        self._outward.on_delivered(batch)
        self._inward.on_delivered(batch, device=self._device)

    def _on_announcements(self, batch: list[Delivered]) -> None:
        for message in batch:
            is_live = self._announcement_topics.include(message.topic) and not message.rebuild
            if is_live and message.origin == message.topic.split("/")[4]:
                self._on_announcement(message.origin, message.payload)

    def _on_announcement(self, device: str, payload: bytes) -> None:
        announcement = self._election.on_announcement(device, payload, time.monotonic_ns())
        if announcement is not None:
            self._note_term(device, announcement)
            self._handover.on_announcement(device, announcement, self._client, time.monotonic_ns())
            self._progress.on_announcement(device, announcement.sent, self._log.entries.end)
            if announcement.filters is not None:
                differ = announcement.filters != self._filters.both
                self._progress.on_filters(device, announcement.filters[1], differ=differ)
        self._update_role()
        self._outward.flush()

    def _note_term(self, device: str, announcement: GatewayAnnouncement) -> None:
        """Compare the retained values if a gateway may have been active unseen, in another part of a split mesh."""
        if self._terms.get(device) != (announcement.state, announcement.term):
            if len(self._terms) >= GATEWAYS_MAX:
                self._terms.clear()
            self._terms[device] = announcement.state, announcement.term
            self._sync.on_other_gateway()

    @property
    def _warning(self) -> str:
        """A warning if another gateway has other filters or prefixes. Both then keep announcing, so both report it."""
        for device, announcement in self._election.others(time.monotonic_ns()).items():
            if announcement.filters is None:
                continue
            if announcement.prefixes != self._at.prefixes:
                return f"{device} has other prefixes for this bridge, so a takeover changes topics; make them equal"
            if announcement.filters != self._filters.both:
                return f"{device} has other filters for this bridge, so messages may be late or lost; make them equal"
        return ""

    @property
    def _possible_loss(self) -> str:
        """A warning if messages of the broker may wait only in the session of a gateway that was active before."""
        device = self._handover.awaited
        if not device:
            return ""
        return (
            "messages published at the broker during the takeover may be lost; they arrive only if "
            f"{device} returns"
        )

    def _on_sent(self, topic: str, payload: bytes) -> None:
        self._inward.on_sent(topic, payload)


def _in_mesh(filters: tuple[Filter, ...], prefixes: TopicPrefixes) -> tuple[Filter, ...]:
    in_mesh = prefixes.configured_filter_in_mesh
    return tuple(
        bridge_filter._replace(topic_filter=in_mesh(bridge_filter.topic_filter))
        for bridge_filter in filters
    )


def _cursors(
    name: str, filters: BridgeFilters, mark: int, broker: EmbeddedBroker
) -> list[LogCursor]:
    """Return two log cursors: for the filters without `keep`, and for the filters with `keep`.

    They are separate so that a week's backlog of `keep` messages delays no other message. Both always exist, in this
    order, since messages may be pending from before the filters were changed.
    """

    def open_cursor(cursor_name: str, *, has_keep: bool) -> LogCursor:
        def wants(topic: str, qos: int, via: int) -> bool:
            return via != mark and filters.is_logged_in(topic, qos, has_keep=has_keep)

        own = [rule for rule in filters.outward if (rule.keep_s > 0) is has_keep]
        keep_s = max((rule.keep_s for rule in own), default=0.0)
        cursor = broker.log_cursor(cursor_name, [rule.topic_filter for rule in own], keep_s)
        cursor.wants, cursor.allows_batching = wants, True
        return cursor

    return [open_cursor(name, has_keep=False), open_cursor(f"{name} (keep)", has_keep=True)]


def _when_keep_was_removed(
    filters: BridgeFilters, cursor: LogCursor, cursor_with_keep: LogCursor
) -> int:
    """Return where the log ended when a filter last lost its `keep`; 0 if no older message is pending.

    To detect this, the filters with `keep` are stored in the notes of the cursor without `keep`.
    """
    before, position = cursor.read_notes(tuple[list[str], int]) or ([], 0)
    now = [rule.topic_filter for rule in filters.outward if rule.keep_s]
    if not set(before) <= set(now):
        position = cursor_with_keep.end
    if not cursor_with_keep.waiting or cursor_with_keep.position >= position:
        position = 0
    cursor.store_notes((now, position) if now or position else None)
    return position


def _mark(name: str) -> int:
    """Return the bridge's mark in messages of the mesh: 28 bits, never 0."""
    return int.from_bytes(blake2b(name.encode(), digest_size=4).digest(), "big") >> 4 | 1
