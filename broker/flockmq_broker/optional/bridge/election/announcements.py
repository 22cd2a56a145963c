"""Leader election among the gateways of one bridge: one is active, the others are on standby.

Each gateway regularly publishes an announcement in the mesh, which states whether it is active, and whether it is
connected to the foreign broker. An announcement is a lease that is valid for ANNOUNCEMENT_MS. It also reports which
messages its device has sent (`outbound/progress.py`).

The active device remains active while it is connected and no device with a smaller id is active. If none is active, the
connected device with the smallest id takes over. But if all were disconnected, the device that was active last has
RETURN_MS to come back, since the broker has queued messages for it. Before taking over, a device waits SETTLE_MS for
concurrent announcements. A device that was active, and has lost both the broker and the other gateways, first listens
again: it may reach the broker before the mesh, and would let in what its successor has let in meanwhile.

Every device of the mesh relays announcements, so they are sent sparingly. A sole standby device stays silent while it
receives announcements from the active device; only several standby devices have to agree on a successor.

Announcements must reach all gateways within SETTLE_MS. In a partitioned mesh they do not, and each partition elects an
active device. The foreign broker's messages then enter each partition once. When the partition heals, the smaller id
remains active. This module does no I/O.
"""

from __future__ import annotations

from typing import Annotated, Final, Literal

import msgspec

from flockmq_broker.mesh.limits import MS
from flockmq_broker.optional.bridge.filters import BridgeFilterSets  # noqa: TC001 - msgspec reads the annotation
from flockmq_broker.optional.bridge.outbound.sent_clocks import ClockRanges  # noqa: TC001 - msgspec reads the annotation
from flockmq_broker.optional.bridge.prefixes import NO_PREFIXES, TopicPrefixes

ANNOUNCEMENT_MS: Final = 3_000
"""Lifetime of an announcement. It equals the lifetime of the announcement topic in the topic contract."""
ANNOUNCE_EVERY_MS: Final = 1_400
"""Two announcements fit into one lifetime, so one may be lost. More would load all devices of the site, which relay
them."""
LISTEN_MS: Final = 3_500
"""How long a device only listens after its start: an announcement's lifetime, plus time to establish links. An
estimate."""
SETTLE_MS: Final = 300
"""Time for an announcement to cross the mesh, with a margin. The value is an estimate."""
RETURN_MS: Final = 3_500
"""The longest back-off between connection attempts (`BACKOFF_S_MAX`), plus time to connect. An estimate."""
GATEWAYS_MAX: Final = 64
"""Maximum number of other gateways that are tracked; more than two gateways are unusual."""


class SessionAnnouncement(msgspec.Struct, frozen=True, omit_defaults=True):
    """What a gateway says about the messages in its session at the broker; see `inbound/handover.py`."""

    term: int = 0
    """How often the gateway has become active, or has reconnected as the active one."""
    is_responsible: bool = True
    has_caught_up: bool = False
    """Whether the gateway is active, has stored its responsibility, and lets messages in without delay."""
    relieved: dict[str, int] = {}
    """The gateways that may end their sessions, each with its term."""
    awaits: str = ""
    """The gateway that should keep announcing until it has drained its session."""


class GatewayAnnouncement(msgspec.Struct, frozen=True, omit_defaults=True):
    """A gateway's periodic statement of its role and progress."""

    state: Literal["active", "standby", "gone"]
    connected: bool
    behind_ms: Annotated[int, msgspec.Meta(ge=0)] | None = None
    """Age of the oldest message that the gateway has yet to send; None if it has gone."""
    sent: ClockRanges = {}
    has_all: bool = False
    """Whether `sent` covers all streams, not only the streams that have advanced recently."""
    filters: BridgeFilterSets | None = None
    """The gateway's filters. This field and the next two are included only while it hears another gateway."""
    prefixes: TopicPrefixes = NO_PREFIXES
    term: tuple[int, int] | None = None
    """The gateway's incarnation, and how often its role has changed in it; None if it has gone."""
    session: SessionAnnouncement | None = None
    """The state of the gateway's session; None if it has gone."""


_decode: Final = msgspec.json.Decoder(GatewayAnnouncement).decode
_encode: Final = msgspec.json.Encoder().encode


class GatewayElection:
    """One gateway's view of the election: the announcements of other gateways, and its own role.

    Args:
        device: This device's id.
        now_ns: Monotonic time of the device's start.
    """

    def __init__(self, device: str, now_ns: int) -> None:
        self.active = False
        """Whether this device is the active one."""
        self.invalid = 0
        """Announcements that could not be decoded."""
        self._device = device
        self.listen_s = LISTEN_MS / 1000
        """Time after the start until all other attached devices are known."""
        self._listen_until_ns = now_ns + LISTEN_MS * MS
        self._others: dict[str, tuple[GatewayAnnouncement, int]] = {}
        """The last announcement of each other device, and when it arrived."""
        self._vacant_since_ns: int | None = None
        """Since when this device could take over; None: it cannot."""
        self._next_announcement_ns = now_ns
        self._vacant_ns = now_ns
        """When this device last knew of no other active device."""
        self._connected_since_ns: int | None = None
        """Since when this device has been connected to the foreign broker; None: it is not."""
        self._last_active = ""
        """The device that was active last; empty if none is known."""
        self._has_seen_others = False
        self._last_connected_ns = now_ns

    def on_announcement(
        self, device: str, payload: bytes, now_ns: int
    ) -> GatewayAnnouncement | None:
        """Handle and return the announcement of another attached device; an invalid one is counted."""
        if device == self._device:
            return None
        try:
            announcement = _decode(payload)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
            self.invalid += 1
            return None
        self._has_seen_others = True
        if announcement.state == "active":
            self._last_active = device
        if announcement.state == "gone":
            self._others.pop(device, None)
        elif device in self._others or len(self._others) < GATEWAYS_MAX:
            self._others[device] = (announcement, now_ns)
        return announcement

    def others(self, now_ns: int) -> dict[str, GatewayAnnouncement]:
        """Return the valid announcements of other devices."""
        for device, (_, received_ns) in list(self._others.items()):
            if now_ns - received_ns >= ANNOUNCEMENT_MS * MS:
                del self._others[device]
        return {device: announcement for device, (announcement, _) in self._others.items()}

    def update(self, now_ns: int, *, connected: bool) -> bool:
        """Set `active`, and return whether it has changed.

        Args:
            now_ns: Monotonic time.
            connected: Whether this device is connected to the foreign broker.
        """
        before = self.active
        others = self.others(now_ns)
        if connected:
            was_away = now_ns - self._last_connected_ns >= ANNOUNCEMENT_MS * MS
            if (
                was_away
                and self._last_active == self._device
                and self._has_seen_others
                and not others
            ):
                self._listen_until_ns = now_ns + LISTEN_MS * MS
            self._last_connected_ns = now_ns
        self._connected_since_ns = (self._connected_since_ns or now_ns) if connected else None
        active_others = [
            device for device, announcement in others.items() if announcement.state == "active"
        ]
        if not active_others:
            self._vacant_ns = now_ns
        if self.active:
            self.active = connected and not any(device < self._device for device in active_others)
        elif (
            not connected
            or active_others
            or now_ns < self._listen_until_ns
            or self._another_has_precedence(others, now_ns)
        ):
            self._vacant_since_ns = None
        else:
            self._vacant_since_ns = self._vacant_since_ns or now_ns
            self.active = now_ns - self._vacant_since_ns >= SETTLE_MS * MS
        if self.active:
            self._last_active = self._device
        if self.active != before:
            self._vacant_since_ns = None
            self._next_announcement_ns = now_ns
        return self.active != before

    def _another_has_precedence(self, others: dict[str, GatewayAnnouncement], now_ns: int) -> bool:
        """Return whether another device has precedence for taking over while none is active."""
        if now_ns - (self._connected_since_ns or now_ns) < RETURN_MS * MS:
            if self._last_active == self._device:
                return False
            if self._last_active in others:
                return True
        return any(
            announcement.connected and device < self._device
            for device, announcement in others.items()
        )

    def is_due(self, now_ns: int, *, asks: bool = False) -> bool:
        """Return whether to publish this device's announcement now; the next is then due after ANNOUNCE_EVERY_MS.

        With `asks`, the device needs the others' progress reports, and so announces itself even if it could stay
        silent.
        """
        if now_ns < self._next_announcement_ns or (not asks and self._may_be_silent(now_ns)):
            return False
        self._next_announcement_ns = now_ns + ANNOUNCE_EVERY_MS * MS
        return True

    def _may_be_silent(self, now_ns: int) -> bool:
        """Return whether this standby device's announcements are unnecessary.

        It keeps announcing for one lifetime after it learns of the active device, so that the active device knows it.
        """
        if self.active or now_ns - self._vacant_ns < ANNOUNCEMENT_MS * MS:
            return False
        return all(announcement.state == "active" for announcement in self.others(now_ns).values())

    def announcement(
        self,
        *,
        connected: bool,
        behind_ms: int = 0,
        sent: ClockRanges | None = None,
        has_all: bool = False,
        filters: BridgeFilterSets | None = None,
        prefixes: TopicPrefixes = NO_PREFIXES,
        term: tuple[int, int] | None = None,
        session: SessionAnnouncement | None = None,
    ) -> bytes:
        """Return this device's announcement; see `GatewayAnnouncement`."""
        state: Final = "active" if self.active else "standby"
        return _encode(
            GatewayAnnouncement(
                state, connected, behind_ms, sent or {}, has_all, filters, prefixes, term, session
            )
        )

    def resign(self, sent: ClockRanges | None = None) -> bytes:
        """Return this device's final announcement, after which another device takes over at once."""
        self.active = False
        return _encode(GatewayAnnouncement("gone", connected=False, sent=sent or {}))
