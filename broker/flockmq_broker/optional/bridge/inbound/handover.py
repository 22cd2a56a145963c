"""Decides which gateway's session at the broker counts, so that a takeover loses none of the broker's messages.

A gateway is *responsible* from the time it becomes active: its session may have messages that no other gateway has, so
it must not end that session. A gateway that is not responsible ends its session at each connection. As a standby it
subscribes anew, and holds in memory what it has not seen entering the mesh (`matching.py`).

A gateway gives up its responsibility in one of two ways:

- A standby that held everything at its takeover *relieves* it, once these messages are stored in the mesh. The relief
  is part of the successor's announcements, and names a term, so that it does not apply to a later activation. Further
  gateways remember it, and pass it on when they are active.
- Otherwise it *drains* its session while the other gateway is active: what it does not see in the mesh enters late.

Both ways require that the successor has stored its own responsibility. So in doubt both gateways are responsible, and
messages may be repeated.

A takeover that leaves messages in the predecessor's session alone is a *gap*. The successor counts it as `in_gaps`, and
as `in_gaps_ended` when it stops waiting. A predecessor that finds its session ended counts `in_gaps_lost`.

The state is in a file that the caller writes. All times are on the monotonic clock.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from msgspec.structs import replace

from flockmq_broker.mesh.limits import MS
from flockmq_broker.optional.bridge.election.announcements import GATEWAYS_MAX, SessionAnnouncement
from flockmq_broker.optional.bridge.inbound.receiver import InwardRole

if TYPE_CHECKING:
    from collections.abc import Mapping

    from flockmq_broker.base.files.stored_value import StoredValue
    from flockmq_broker.optional.bridge.client.mqtt_client import Client
    from flockmq_broker.optional.bridge.election.announcements import GatewayAnnouncement
    from flockmq_broker.optional.bridge.inbound.receiver import InwardForwarder
    from flockmq_broker.optional.bridge.state_files import Responsibility

CAUGHT_UP_MS: Final = 1_000
"""A gateway has caught up if no message has waited longer than this for the mesh and its disk. An estimate."""
HANDLED_MS: Final = 2_000
"""A gateway that has caught up has dealt with what another received this long before its announcement: CAUGHT_UP_MS,
and as much again for the paths from the broker and through the mesh."""
HELD_MS: Final = 6_000
"""A standby holds a message for this long before it trusts such an announcement. The margin is large, since an error
could lose the message."""
DRAINED_MS: Final = 5_000
"""A session counts as drained if it has had no message that the mesh lacks for this long. The value is an estimate."""
DRAINED_LATE_MS: Final = 40_000
"""The time for a broker with neither MQTT 5 nor the bridge bit: nats-server repeats after 30 s what it has sent into a
lost connection."""
GAP_NOTE_MS: Final = 86_400_000
"""How long `flockmq status` names a possible loss if the gateway that has the messages does not return."""


class _Cover(NamedTuple):
    """Records that a standby holds everything that the active gateway has not let into the mesh."""

    term: int | None
    """The active gateway's term; None if its release has none."""
    complete_since_ns: int
    """The cover ends when `CopyMatcher.complete_since_ns` changes."""


class _Takeover(NamedTuple):
    """A takeover whose predecessor may still be responsible."""

    predecessor: str
    at_ns: int
    cover: _Cover | None
    """None if messages may wait in the predecessor's session alone."""


class SessionHandover:
    """One gateway's responsibility for the broker's messages.

    Args:
        device: This device's id.
        file: Stores the responsibility.
        inward: The inward half of the bridge.
    """

    def __init__(
        self, device: str, file: StoredValue[Responsibility], inward: InwardForwarder
    ) -> None:
        self._device = device
        self._file = file
        self._inward = inward
        self._cover: _Cover | None = None
        self._takeover: _Takeover | None = None

    def may_end_session(self, others: Mapping[str, GatewayAnnouncement]) -> bool:
        """Return whether the session has nothing that is needed, and accept a relief from the others' announcements."""
        for device, announcement in others.items():
            if self._is_relieved_by(announcement):
                self._leave_to(device)
        return bool(self._file.value.left_to)

    def stand_by(
        self, client: Client, active: str, announcement: GatewayAnnouncement, *, omits_own: bool
    ) -> None:
        """Begin to hold or to drain the messages of a connection, because another gateway is `active`."""
        if not client.session_present:
            is_awaited = (
                announcement.session is not None and announcement.session.awaits == self._device
            )
            if is_awaited and not self._file.value.left_to:
                self._inward.counters["in_gaps_lost"] += 1
            self._leave_to(active)
        self._inward.stand_by(client, omits_own=omits_own, drains=not self._file.value.left_to)

    def take_over(self, now_ns: int) -> None:
        """Become responsible in a new term. Call it before the inward half is opened."""
        state, cover = self._file.value, self._cover
        self._file.value = replace(state, term=state.term + 1, left_to="")
        if not state.left_to:
            return
        if cover is not None and cover.complete_since_ns != self._inward.copies.complete_since_ns:
            cover = None
        if self._inward.role is not InwardRole.STANDBY:
            self._inward.copies.forget_expected()  # the session has no subscriptions yet
        self._set_takeover(_Takeover(state.left_to, now_ns, cover))

    def on_disconnected(self) -> None:
        """Note that the held messages are gone, including those that a takeover has not stored yet."""
        self._cover = None
        if self._takeover is not None:
            self._set_takeover(self._takeover._replace(cover=None))

    def update(self, now_ns: int) -> None:
        """Relieve the predecessor once the messages that were held at the takeover are stored."""
        takeover = self._takeover
        if takeover is None:
            return
        if takeover.cover is None:
            if now_ns - takeover.at_ns >= GAP_NOTE_MS * MS:
                self._set_takeover(None)
        elif self._inward.has_stored(takeover.at_ns):
            if takeover.cover.term is not None:
                self._remember_reliefs({takeover.predecessor: takeover.cover.term})
            self._set_takeover(None)

    def on_announcement(
        self, device: str, announcement: GatewayAnnouncement, client: Client | None, now_ns: int
    ) -> None:
        """Act on another gateway's announcement. The present connection, `client`, closes once its session can end."""
        session, is_active = announcement.session, announcement.state == "active"
        if session is not None and session.relieved:
            self._remember_reliefs(session.relieved)
        is_needed = self._inward.role is InwardRole.ACTIVE or not self._is_relieved_by(announcement)
        if client is not None and not is_needed and not self._file.value.left_to:
            client.close("another gateway has taken over, so this device reconnects as a standby")
            return
        if is_active or (session is not None and not session.is_responsible):
            self._stop_waiting_for(device, keeps_note=session is None)
        if is_active and self._file.value.left_to not in {"", device}:
            self._leave_to(device)
        if not is_active or client is None or (session is not None and not session.has_caught_up):
            return
        inward = self._inward
        if inward.role is InwardRole.STANDBY:
            inward.copies.drop_held(now_ns - HELD_MS * MS)
            since_ns = inward.copies.complete_since_ns
            if since_ns is not None and since_ns < now_ns - HANDLED_MS * MS:
                if self._cover is None or self._cover.complete_since_ns != since_ns:
                    inward.copies.forget_surplus()
                self._cover = _Cover(session.term if session else None, since_ns)
        elif inward.role is InwardRole.DRAINING:
            inward.admit_before(now_ns - HANDLED_MS * MS)
            if not self._is_quiet(client):
                return
            if inward.has_ambiguous(now_ns):
                # In a constant stream, each missed message is paired with the copy of a later one, which then waits.
                inward.admit_before(now_ns + 1)
            elif inward.has_stored(now_ns - CAUGHT_UP_MS * MS) and not self._file.is_due:
                self._leave_to(device)
                client.close(
                    "this device has received the rest of its session's messages, and reconnects as a standby"
                )

    def announcement(self, now_ns: int) -> SessionAnnouncement:
        """Return what this gateway tells the others. It promises only what a restart would not undo."""
        state, stored, inward = self._file.value, self._file.stored, self._inward
        is_stored = state.term == stored.term and not (state.left_to or stored.left_to)
        is_current = inward.is_live and inward.has_stored(now_ns - CAUGHT_UP_MS * MS)
        return SessionAnnouncement(
            term=state.term,
            is_responsible=not state.left_to,
            has_caught_up=is_stored and is_current,
            relieved=state.relieved if is_stored else {},
            awaits=self.awaited,
        )

    @property
    def awaited(self) -> str:
        """The gateway in whose session alone messages may wait since a takeover; empty if there is none."""
        takeover = self._takeover
        is_gap = takeover is not None and takeover.cover is None and self._inward.has_queued_filters
        return takeover.predecessor if takeover is not None and is_gap else ""

    def _set_takeover(self, takeover: _Takeover | None) -> None:
        """Replace the present takeover, and count the beginning or the end of a gap."""
        was_gap, self._takeover = bool(self.awaited), takeover
        if was_gap != bool(self.awaited):
            self._inward.counters["in_gaps_ended" if was_gap else "in_gaps"] += 1

    def _is_relieved_by(self, announcement: GatewayAnnouncement) -> bool:
        relieved = announcement.session.relieved if announcement.session else {}
        return relieved.get(self._device) == self._file.value.term

    def _remember_reliefs(self, reliefs: Mapping[str, int]) -> None:
        """Keep the reliefs of other gateways until these return. Beyond GATEWAYS_MAX, the oldest is dropped."""
        all_reliefs = {**self._file.value.relieved, **reliefs}
        others = [(device, term) for device, term in all_reliefs.items() if device != self._device]
        self._file.value = replace(self._file.value, relieved=dict(others[-GATEWAYS_MAX:]))

    def _stop_waiting_for(self, device: str, *, keeps_note: bool) -> None:
        """Forget a predecessor that reads its session again, or has ended it."""
        if self._takeover is not None and self._takeover.predecessor == device and not keeps_note:
            self._set_takeover(None)
        if device in (relieved := self._file.value.relieved):
            others = {name: term for name, term in relieved.items() if name != device}
            self._file.value = replace(self._file.value, relieved=others)

    def _is_quiet(self, client: Client) -> bool:
        """Return whether the session has had no message that the mesh lacks for long enough to count as drained."""
        quiet_ms = DRAINED_MS if self._inward.omits_own else DRAINED_LATE_MS
        # A broker that has stopped answering pings may have more messages.
        return client.read_until_s * 1e9 - self._inward.admitted_ns >= quiet_ms * MS

    def _leave_to(self, device: str) -> None:
        self._file.value = replace(self._file.value, left_to=device)
        self._cover = None
