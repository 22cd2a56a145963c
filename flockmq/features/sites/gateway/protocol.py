"""The state machine of a gateway between a site and the backbone. This module does no I/O.

One of a site's gateways is active (`flockmq_broker/optional/bridge/election/announcements.py`). It subscribes at the
backbone, and starts exchanging messages once the broker has answered: it publishes the site's summary, exports what
remote sites subscribe to (`exporter.py`), and imports what local devices subscribe to (`importer.py`). All state is
rebuilt on each new connection, so it does not matter what the broker or the previous gateway has lost.

Revocations are the only messages that a site sends to all other sites without a subscription interest, so a member that
is revoked through any device is locked out everywhere.

Duplicate site names. Two meshes may have chosen the same site name. A gateway that sees its site's summary written by a
device unknown to its mesh stops exchanging messages and reports the conflict, until no such summary has arrived for
AWAY_MS. If both gateways are already exchanging messages, the one with the smaller id continues.

Network splits. While a mesh is split, each partition has an active gateway, which imports for the devices of that
partition. Only the gateway with the smaller id publishes the summary, merged with the partial summary that the other
gateway sends on the topic `part`. A gateway withdraws its subscription interests when it hands over. If it dies
instead, its successor withdraws them once they have not been refreshed for INTEREST_LIFETIME_MS. Each partition exports
the values that it has, and remote subscribers keep the newest (`state_cache.py`). When the split ends, the remaining
gateway resends the full state, because the other gateway may have had no connection.
"""

from __future__ import annotations

from collections import deque
from hashlib import sha256
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol, TypeAlias

import msgspec

from flockmq.features.sites.gateway.exporter import (
    INTEREST_LIFETIME_MS,
    REMOTE_SUBSCRIBERS_MAX,
    SiteExporter,
)
from flockmq.features.sites.gateway.importer import DeviceDelivery, SiteImporter
from flockmq.features.sites.gateway.outbox import SiteMessage
from flockmq.features.sites.messages import (
    AWAY_MS,
    SiteSummary,
    decode_summary,
    mark_clock,
    read_clock,
    summary_topic,
    wanted_by_topic,
)
from flockmq_broker.api.node import ANNOUNCEMENT_MS, MS, GatewayElection
from flockmq_broker.api.topics import classify, is_id, wanted_topic

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from flockmq.features.sites.messages import SubscriptionInterest


SUMMARY_EVERY_MS: Final = 60_000
SUMMARY_PAUSE_MS: Final = 10_000
"""Minimum interval between two summaries, however often devices join and leave."""
SIGNED: Final = ("model", "setting", "device-setting", "certificate", "fleet-key")
"""Topic classes whose messages carry a signature that devices verify. Only these, and the revocations that all sites
share, are admitted from the backbone into a mesh."""
TOPIC_CHARACTERS_MAX: Final = 256
"""Maximum length of a topic from the backbone. Valid topics are shorter; longer ones would let the broker exhaust this
device's memory."""
JOIN_MS: Final = 2_000
"""Delay after a split has ended, for the other gateway to hand over and for retained values to reach this gateway. The
value is an estimate, not measured."""
KNOWN_REVOCATIONS_MAX: Final = 64
"""Number of revocation payloads remembered for deduplication. Usually all sites have the same payload; a forgotten one
is merely published twice. The value is an estimate, not measured."""
POLL_MS: Final = 1_000
"""Interval for polling the local devices' subscription interests. A change also triggers a check."""


class SiteView(Protocol):
    """A gateway's read-only view of its own mesh."""

    def current(self, topic_filter: str) -> Iterable[SiteMessage]:
        """Return all current messages that match a filter, deletions included. Retained ones have their clocks."""

    def wanted(self) -> Mapping[str, SubscriptionInterest]:
        """Return the subscription interest of each device that is up."""

    def summary(self) -> SiteSummary:
        """Return the current summary of the site."""

    def knows(self, device: str) -> bool:
        """Return whether the mesh has a device of this name, alive or not."""

    def is_revoked(self, device: str) -> bool:
        """Return whether the mesh's device of this name is revoked."""


class Subscribe(NamedTuple):
    """Gateway command: subscribe at the backbone."""

    filters: list[str]
    needed: bool = False
    """Whether the subscription is required: the gateway cannot work if the broker refuses it."""


class Unsubscribe(NamedTuple):
    """Gateway command: unsubscribe at the backbone."""

    filters: list[str]


class Publish(NamedTuple):
    """Gateway command: publish at the backbone."""

    message: SiteMessage
    retained: bool = False


class Synchronise(NamedTuple):
    """Gateway command: call `Gateway.synchronised` once the broker has handled all earlier packets."""


class PublishAnnouncement(NamedTuple):
    """Gateway command: publish this gateway's announcement for the election in the mesh."""

    payload: bytes


class AdmitSigned(NamedTuple):
    """Gateway command: publish a message in the mesh if an operator or the fleet's authority signed it."""

    message: SiteMessage


Command: TypeAlias = (
    Subscribe
    | Unsubscribe
    | Publish
    | Synchronise
    | PublishAnnouncement
    | AdmitSigned
    | DeviceDelivery
)


class Gateway:
    """One gateway of a site. Call its event handlers, then execute the commands that `take` returns.

    Args:
        device: This device's id.
        site: The name of the device's site.
        view: The site's mesh.
        boot: A token that is unique to each start of the device.
        bytes_s_max: Rate limit for exports, in bytes per second.
        now_ns: The monotonic time.
    """

    def __init__(
        self,
        device: str,
        site: str,
        view: SiteView,
        boot: str,
        *,
        bytes_s_max: float,
        now_ns: int,
    ) -> None:
        self.election = GatewayElection(device, now_ns)
        self.exporter = SiteExporter(site, view.current, bytes_s_max)
        self.importer = SiteImporter(site, device, boot)
        self.conflicting_gateway = ""
        """The gateway of another mesh that uses the same site name; empty if there is none."""
        self._device = device
        self._site = site
        self._view = view
        self._is_connected = False
        self._ticked_ns = now_ns
        self._is_synchronised = False
        """Whether this gateway is active, and the broker has answered."""
        self._duplicate_until_ns = 0
        self._silent_until_ns = 0
        """Until this time, the gateway of another partition publishes the summary."""
        self._other_partition: tuple[SiteSummary, int] | None = None
        """The summary of the other partition of a split mesh, and its expiry time."""
        self._summary: SiteSummary | None = None
        """The last summary published on this connection."""
        self._summary_ns = 0
        self._poll_ns = 0
        self._resend_ns: int | None = None
        """When to resend the full state, because a split may have ended."""
        self._commands: list[Command] = []
        self._own_filters = [
            summary_topic(site),
            f"flock/v1/{site}/part",
            *(f"flock/v1/{site}/{kind}/#" for kind in SIGNED),
            "flock/v1/+/revocation/+",
            f"flock/v1/{site}/wanted-by/+/+",
            f"flock/v1/+/wanted-by/{site}/+",
        ]
        """Filters for the backbone topics that concern this site."""
        self._known_revocations: deque[bytes] = deque(maxlen=KNOWN_REVOCATIONS_MAX)
        """Digests of the revocation payloads known to be at the backbone."""
        self._own_interests: dict[tuple[str, str], int] = {}
        """Expiry times of this site's interests at the backbone, by remote site and subscribing gateway."""
        self._revocation_prefix = f"flock/v1/{site}/revocation/"
        self._wanted_prefix = wanted_topic(site=site, device="x")[:-1]

    @property
    def is_exchanging(self) -> bool:
        """Whether this gateway currently exchanges messages: it is active, and its site name is unique."""
        return self._is_synchronised and not self.conflicting_gateway

    @property
    def is_idle(self) -> bool:
        """Whether there are neither local nor remote subscribers."""
        return self.importer.is_idle and not self.exporter.subscribers

    # Connection and role.

    def connected(self, now_ns: int) -> None:
        """Handle a new connection to the backbone."""
        self._is_connected = True
        self.tick(now_ns)

    def is_behind(self, now_ns: int) -> bool:
        """Return whether this device has stalled for so long that another gateway may have taken over.

        The caller must then close the connection, because the messages buffered in it are stale.
        """
        return now_ns - self._ticked_ns > ANNOUNCEMENT_MS * MS

    def disconnected(self, now_ns: int) -> None:
        """Handle the end of the connection."""
        self._is_connected = self._is_synchronised = False
        self._commands.clear()
        self.tick(now_ns)

    def on_announcement(self, device: str, payload: bytes, now_ns: int) -> None:
        """Handle an announcement of another gateway."""
        if (
            self.is_exchanging
            and device != self._device
            and device not in self.election.others(now_ns)
        ):
            # The announcing gateway has just started, or a network partition has ended.
            self._resend_ns = now_ns + JOIN_MS * MS
        self.election.on_announcement(device, payload, now_ns)
        self._update_role(now_ns)

    def tick(self, now_ns: int) -> None:
        """Run the timers. Call this ten times a second."""
        self._ticked_ns = now_ns
        self._update_role(now_ns)
        if self.election.is_due(now_ns):
            self._commands.append(
                PublishAnnouncement(self.election.announcement(connected=self._is_connected))
            )
        if self.conflicting_gateway and (
            now_ns >= self._duplicate_until_ns or self._is_ours(self.conflicting_gateway)
        ):
            self.conflicting_gateway = ""
            self.exporter.repeat()
            self._start(now_ns)
        if self._resend_ns is not None and now_ns >= self._resend_ns:
            self._resend_ns = self._other_partition = None
            self.exporter.repeat()
        if self.is_exchanging and now_ns >= self._poll_ns:
            self._poll_ns = now_ns + POLL_MS * MS
            self.exporter.expire(now_ns)
            self._expire_interests(now_ns)
            self.update_interests(now_ns)
            self._write_summary(now_ns)

    def _is_ours(self, device: str) -> bool:
        """Return whether a device belongs to this mesh, or did until it was revoked."""
        return self._view.knows(device) or self._view.is_revoked(device)

    def _update_role(self, now_ns: int) -> None:
        if not self.election.update(now_ns, connected=self._is_connected):
            return
        if self.election.active:
            self.exporter.restart()
            self._known_revocations.clear()
            self._own_interests.clear()
            self._commands += [Subscribe(self._own_filters, needed=True), Synchronise()]
        elif self._is_connected:
            self._is_synchronised = False
            self._commands.append(Unsubscribe([*self._own_filters, *self.importer.subscribed]))
            self._commands += self._withdraw()

    def synchronised(self, now_ns: int) -> None:
        """Start exchanging messages: the broker has sent all retained values that concern this site."""
        if self.election.active and self._is_connected and not self._is_synchronised:
            self._is_synchronised = True
            self._start(now_ns)

    def _start(self, now_ns: int) -> None:
        """Start afresh: publish the revocations, and schedule the interests and the summary."""
        self.importer.restart(
            site for site, gateway in self._own_interests if gateway == self._device
        )
        for topic, payload, _ in self._view.current(f"{self._revocation_prefix}+"):
            self._publish_revocations(topic, payload)
        self._summary, self._summary_ns, self._poll_ns = None, 0, now_ns
        self._silent_until_ns = 0

    # Messages.

    def on_backbone(self, message: SiteMessage, now_ns: int) -> None:
        """Handle a message from the backbone."""
        topic, payload, _ = message
        if len(topic) > TOPIC_CHARACTERS_MAX:
            return
        site, _, rest = topic.removeprefix("flock/v1/").partition("/")
        if rest.startswith("wanted-by/"):
            subscriber = rest.removeprefix("wanted-by/")
            if site == self._site:
                self.exporter.on_interest(subscriber, payload, now_ns)
            else:
                self._on_own_interest(site, subscriber.partition("/")[2], payload, now_ns)
            return
        if rest.startswith("revocation/"):
            self._on_revocations(SiteMessage(f"flock/v1/{self._site}/{rest}", payload))
        elif site == self._site and rest == "summary":
            self._on_own_summary(payload, now_ns)
        elif site == self._site and rest == "part":
            self._on_partial_summary(payload, now_ns)
        elif site == self._site:
            if payload and rest.partition("/")[0] in SIGNED and self.election.active:
                self._commands.append(AdmitSigned(message))
            return  # no other message about this site is trusted
        if classify(topic).retained:
            message = SiteMessage(topic, *read_clock(payload))
        self.importer.on_message(message, now_ns)

    def _on_revocations(self, message: SiteMessage) -> None:
        """Admit a revocation list from any site. The fleet authority's signature makes it trustworthy."""
        self._known_revocations.append(sha256(message.payload).digest())
        if message.payload and self.election.active:
            self._commands.append(AdmitSigned(message))

    def _publish_revocations(self, topic: str, payload: bytes) -> None:
        """Publish a revocation list to all sites, unless the backbone already has the same payload."""
        digest = sha256(payload).digest()
        if payload and digest not in self._known_revocations:
            self._known_revocations.append(digest)
            self._commands.append(Publish(SiteMessage(topic, payload), retained=True))

    def _on_own_interest(self, site: str, gateway: str, payload: bytes, now_ns: int) -> None:
        """Track an interest that a gateway of this site has published to a remote site."""
        self._own_interests.pop((site, gateway), None)
        if (
            payload
            and is_id(site)
            and is_id(gateway)
            and len(self._own_interests) < REMOTE_SUBSCRIBERS_MAX
        ):
            self._own_interests[site, gateway] = now_ns + INTEREST_LIFETIME_MS * MS

    def _on_own_summary(self, payload: bytes, now_ns: int) -> None:
        """Handle this site's summary from another gateway: detect a duplicate site name or a split mesh."""
        summary = decode_summary(payload)
        if summary is None or summary.by == self._device:
            return
        if self._view.is_revoked(summary.by):  # the broker may not know of the revocation yet
            self._summary = None  # overwrite that summary
            return
        if not self._is_synchronised and summary.is_away(self._view.summary().at_ms):
            # A stale retained summary of a former gateway. If that gateway merely has a slow clock, it will send more.
            return
        if not self._view.knows(summary.by):
            if not self.is_exchanging or summary.by < self._device:
                self.conflicting_gateway = summary.by
                self._duplicate_until_ns = now_ns + AWAY_MS * MS
        elif self._is_synchronised and summary.by < self._device:
            if now_ns >= self._silent_until_ns:
                self._summary = None  # send this partition's summary soon
            self._silent_until_ns = now_ns + AWAY_MS * MS

    def _on_partial_summary(self, payload: bytes, now_ns: int) -> None:
        """Store the partial summary from the other partition of a split mesh."""
        partial_summary = decode_summary(payload)
        if (
            partial_summary is None
            or partial_summary.by == self._device
            or not self._view.knows(partial_summary.by)
        ):
            return
        # A reachable gateway is about to hand over, so its summary is not needed.
        if partial_summary.by not in self.election.others(now_ns):
            self._other_partition = partial_summary, now_ns + AWAY_MS * MS

    def on_mesh(self, topic: str, payload: bytes, now_ns: int, clock: int = 0) -> None:
        """Handle a message from this site's mesh. `clock` is the hybrid clock of a retained value, else 0."""
        if self.is_exchanging:
            if topic.startswith(self._revocation_prefix):
                self._publish_revocations(topic, payload)
            self.exporter.on_message(topic, payload, now_ns, clock)
            if topic.startswith(self._wanted_prefix):
                self._poll_ns = now_ns

    def update_interests(self, now_ns: int) -> None:
        """Bring the backbone subscriptions and published interests in line with those of the local devices."""
        if not self.is_exchanging:
            return
        changes = self.importer.update(self._view.wanted(), now_ns)
        # Unsubscribe first: while an old and a new filter overlap, a reading may come twice.
        if changes.unsubscribe:
            self._commands.append(Unsubscribe(changes.unsubscribe))
        if changes.subscribe:
            self._commands.append(Subscribe(changes.subscribe))
        self._commands += [Publish(message, retained=True) for message in changes.publish]

    def _withdraw(self) -> list[Command]:
        """Return the commands that withdraw this gateway's interests when another gateway takes over."""
        return [Publish(message, retained=True) for message in self.importer.withdraw()]

    def _expire_interests(self, now_ns: int) -> None:
        """Withdraw the interests that other gateways of this site have stopped refreshing."""
        for (site, gateway), until_ns in list(self._own_interests.items()):
            if until_ns <= now_ns and gateway != self._device:
                del self._own_interests[site, gateway]
                message = SiteMessage(wanted_by_topic(site, self._site, gateway), b"")
                self._commands.append(Publish(message, retained=True))

    def _write_summary(self, now_ns: int) -> None:
        is_silent = now_ns < self._silent_until_ns
        elapsed_ms = (now_ns - self._summary_ns) // MS
        if self._summary is not None and elapsed_ms < SUMMARY_PAUSE_MS:
            return
        summary = self._view.summary()
        if (
            self._other_partition is not None
            and not is_silent
            and now_ns < self._other_partition[1]
        ):
            summary = summary.merged_with(self._other_partition[0])
        if (
            self._summary is None
            or elapsed_ms >= SUMMARY_EVERY_MS
            or _significant_fields(summary) != _significant_fields(self._summary)
        ):
            self._summary, self._summary_ns = summary, now_ns
            topic = f"flock/v1/{self._site}/part" if is_silent else summary_topic(self._site)
            message = SiteMessage(topic, msgspec.json.encode(summary))
            self._commands.append(Publish(message, retained=not is_silent))

    # Output.

    def take(self, now_ns: int, capacity_bytes: float) -> list[Command]:
        """Return the commands to execute now.

        Args:
            now_ns: The monotonic time.
            capacity_bytes: How many bytes the connection can accept at the moment.
        """
        commands, self._commands = self._commands, []
        if self.is_exchanging:
            commands += map(_with_clock, self.exporter.take(now_ns, capacity_bytes))
            commands += self.importer.take(now_ns)
        return commands

    def leave(self) -> list[Command]:
        """Resign the active role. Return the commands that let another gateway take over."""
        self._is_connected = self._is_synchronised = False
        self._commands.clear()
        return [*self._withdraw(), PublishAnnouncement(self.election.resign())]


def _with_clock(message: SiteMessage) -> Publish:
    topic, payload, clock = message
    return Publish(SiteMessage(topic, mark_clock(payload, clock)) if clock else message)


def _significant_fields(summary: SiteSummary) -> object:
    """Return the fields of a summary whose change triggers an early publish."""
    return summary.devices, summary.missing, summary.models, summary.counters, summary.problems
