"""A hub: a third-party broker that relays links between devices that cannot reach each other directly.

This device is an ordinary client of the hub. It subscribes to `mesh/v1/{device}/+`, and publishes frames for a peer on
`mesh/v1/{peer}/{device}`, all at QoS 0 and each in an envelope (`session.py`). Each session
with a peer appears to the links as a pipe like any other. Devices announce themselves on `mesh/v1/{device}`, not
retained, every ANNOUNCE_S. If no peers are configured, this device offers sessions to some of the announced devices
(`peers.py`), and accepts the offers of others.

The hub may drop, reorder, repeat and read messages, and may stop reading. Anyone with the key may be a peer. If the hub
is unreachable or rejects the connection, the device logs the reason and retries with jitter. A hub that stops reading
loses its links, and costs a bounded amount of memory. A hub that disconnects on large packets gets smaller packets
(`packet_sizes.py`). Messages that are not valid envelopes are counted and dropped.
"""

from __future__ import annotations

import asyncio
import secrets
import time
from collections import Counter
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_broker.base.files.os_errors import error_text
from flockmq_broker.base.logs import get_logger
from flockmq_broker.base.runtime.host_lookup import HostLookup
from flockmq_broker.base.runtime.tasks import start_task
from flockmq_broker.mqtt import packets
from flockmq_broker.mqtt.packet_connection import KEEP_ALIVE_S, UNSENT_HIGH_BYTES
from flockmq_broker.optional.bridge.client.mqtt_client import Client, connect, reconnect_forever
from flockmq_broker.optional.bridge.hubs.packet_sizes import HubSizes
from flockmq_broker.optional.bridge.hubs.peers import HubPeers
from flockmq_broker.optional.bridge.hubs.session import (
    HubSession,
    announcement,
    is_announcement,
    is_envelope,
)
from flockmq_broker.server.extension import Extension
from flockmq_broker.server.limits import LINK_AHEAD_BYTES
from flockmq_broker.server.statistics import HubStatistics
from flockmq_broker.topics.topic_names import announcement_topic, frame_topic, is_id

if TYPE_CHECKING:
    from random import Random

    from flockmq_broker.optional.bridge.client.mqtt_client import BrokerAddress
    from flockmq_broker.optional.bridge.hubs.owner import HubOwner
    from flockmq_broker.optional.bridge.hubs.session import SessionOutcome
    from flockmq_broker.server.transport.padding import ConstantRatePacer

logger = get_logger(__name__)

PEERS_MAX: Final = 64
"""Maximum sessions at one hub, equal to a device's link limit. Offers of further devices are ignored."""
CHOOSE_S: Final = 0.2
"""Delay between a new device's announcement and choosing peers: after a power cut, all may announce at once."""
CHOOSE_AGAIN_S: Final = 1.0
"""Interval at which peers are chosen again while a chosen peer has not answered."""
ANNOUNCE_S: Final = 10.0
"""Interval of announcements. With fifty devices, each receives fifty bytes from each: 250 bytes a second. A device
announces itself as soon as it connects, so no link waits for this."""
UNSENT_BYTES_MAX: Final = 512 * 1024
"""Limit of the send buffer for a hub that does not read; beyond it, everything is dropped. The mesh stops sending
frames at a quarter of this limit, so that OFFER and BYE still fit."""


class HubAt(NamedTuple):
    """A hub's address, and the peers to communicate with there."""

    address: BrokerAddress
    key: bytes
    """Shared by all peers and unknown to the hub; if empty, nothing proves who wrote a frame."""
    peers: tuple[str, ...] = ()
    """Ids of the peers; empty: devices that announce themselves."""


class HubPipe:
    """Presents a session with one peer as a link."""

    def __init__(self, hub: Hub, session: HubSession) -> None:
        self._hub = hub
        self._session: HubSession | None = session
        """None once the session has ended."""
        self.ahead_bytes = LINK_AHEAD_BYTES

    @property
    def unsent_bytes(self) -> int:
        """Bytes for the hub that the kernel has not accepted: all peers share one connection."""
        return self._hub.unsent_bytes if self._session is not None else 0

    def send(self, frames: list[bytes]) -> None:
        """Publish each frame, all of them in one write."""
        if self._session is not None:
            body_bytes_max = self._hub.sizes.body_bytes_max
            self._hub.write(self._session.peer, self._session.wrap(frames, body_bytes_max))

    def close(self) -> None:
        """End the session."""
        if self._session is not None:
            self._hub.close_session(self._session)

    def use_constant_rate(self, pacer: ConstantRatePacer) -> bool:  # noqa: ARG002 - as in `Pipe`
        """Decline constant-rate padding by returning False: the hub sees the frames anyway."""
        return False

    def detach(self) -> None:
        """Disable this pipe, because its session has ended."""
        self._session = None


class Hub(Extension):
    """The connection to one hub, and the sessions with the peers there.

    Args:
        device: This device's id.
        at: Address, key and peers.
        owner: The device's links.
        random: Source of jitter.
    """

    TASK = "hub"

    def __init__(self, device: str, at: HubAt, owner: HubOwner, random: Random) -> None:
        self._device = device
        self._at = at
        self._address = at.address
        self._owner = owner
        self._random = random
        self._lookup = HostLookup(at.address.host, at.address.port)
        self._client: Client | None = None
        """None while not connected."""
        self.sizes = HubSizes()
        self._probe: asyncio.Task[None] | None = None
        """Waits for the answer to the last probe; see `packet_sizes.py`."""
        self._sessions: dict[str, HubSession] = {}
        """All sessions, established or not, by peer."""
        self._pipes: dict[str, HubPipe] = {}
        """The pipes of established sessions, by peer."""
        self._peers = HubPeers(device, random)
        """The announced devices. Empty if peers are configured."""
        self._choice: asyncio.TimerHandle | None = None
        """The timer for the next choice of peers."""
        self._timer: asyncio.TimerHandle | None = None
        self._counters: Counter[str] = Counter()
        self._last_failure = "not tried yet"
        self._silent_s = 0.0
        """See `Client.silent_s`, for the last connection."""
        self._topic_fields: dict[str, bytes] = {}
        """Encoded topics for frames, by peer."""
        for peer in at.peers:
            if peer != device:
                self._add_session(peer)

    @property
    def unsent_bytes(self) -> int:
        """Bytes that the kernel has not accepted."""
        return self._client.unsent_bytes if self._client is not None else 0

    async def run(self) -> None:
        """Stay connected until cancelled."""
        await reconnect_forever(self._run_connection, self._random)

    async def _run_connection(self) -> None:
        """Connect, and return when the attempt has failed or the connection has closed."""
        connect_packet = packets.encode_connect(
            f"flockmq-{self._device}",
            KEEP_ALIVE_S,
            username=self._address.username,
            password=self._address.password,
        )
        try:
            client = await connect(
                self._lookup, self._at.address.tls, connect_packet, self, self._address.timers
            )
            self._on_connected(client)
            await self._announce_until_closed(client)
            self._log_failure(client.failure)
        except (OSError, ValueError, OverflowError) as error:
            self._address = self._address.after(error)
            self._log_failure(error_text(error))
        except asyncio.CancelledError:
            self._disconnect()
            raise

    def on_link(self, peer: str, up: bool) -> None:  # noqa: FBT001 - a callback of `Links.watch`
        """Follow the device's links, also those that do not pass this hub."""
        if not up:
            self.link_lost(peer)

    def link_lost(self, peer: str) -> None:
        """Offer a session to a peer to which the last link was lost."""
        session = self._sessions.get(peer)
        if session is not None:
            session.offer_now(time.monotonic_ns())
            self._schedule_timer()
        self._choose_after(CHOOSE_S)

    def statistics(self) -> HubStatistics:
        """Return the hub's state and counters."""
        counters = self._counters.copy()
        for session in self._sessions.values():
            counters.update(session.counters)
        return HubStatistics(
            name=str(self._lookup),
            connected=self._client is not None,
            last_failure=self._last_failure,
            integrity="tag" if self._at.key else "none",
            peers={peer: session.is_up for peer, session in sorted(self._sessions.items())},
            counters=dict(sorted(counters.items())),
            silent_s=self._silent_s if self._client is None else 0.0,
        )

    # Called by the pipes.

    def write(self, peer: str, envelopes: list[bytes] | tuple[bytes, ...]) -> None:
        """Publish envelopes for a peer; drop them if the hub is not connected or does not read."""
        if self._client is None or not envelopes:
            return
        if self._client.unsent_bytes > UNSENT_BYTES_MAX:
            self._counters["unsent"] += len(envelopes)
            return
        field = self._topic_fields.get(peer)
        if field is None:
            topic = frame_topic(to=peer, sender=self._device)
            field = self._topic_fields[peer] = packets.string_field(topic)
        self._client.write(packets.publish_frames(field, envelopes))
        if self.sizes.needs_probe(max(map(len, envelopes))):
            if self._probe is not None:
                self._probe.cancel()
            probe = self._send_probe(self._client)
            self._probe = start_task(probe, f"{self._device} probe of the hub's packet size")

    def close_session(self, session: HubSession) -> None:
        """End a session, and notify the peer."""
        self._apply(session, session.close(time.monotonic_ns()))

    # Called by the connection (`Handler`).

    def packet(self, kind: int, flags: int, body: bytes) -> None:
        """Handle a packet from the hub."""
        if kind in {packets.PUBLISH, packets.OVERSIZED}:
            try:
                topic, payload, _ = packets.parse_publish(flags, body)
            except packets.OversizedPublishError:
                self._counters["refused"] += 1
            else:
                self._on_publish(topic.split("/"), payload)
        elif kind == packets.SUBACK and packets.SUBACK_REFUSED in body[2:] and self._client:
            self._client.close("the hub rejects the subscription to mesh/v1; see its access rules")

    def writable(self) -> None:
        """Resume sending, since the connection is writable again."""
        self._owner.request_flush()

    def lost(self) -> None:
        """End all sessions, since the connection has closed: a hub may reorder frames across reconnects."""
        if self._client is not None and self._client.closed_by_broker and self.sizes.on_hang_up():
            text = "%s: the hub %s disconnects on large packets; frames are now sent in parts of %d bytes"
            logger.warning(text, self._device, self._lookup, self.sizes.body_bytes_max)
        if self._client is not None:
            self._silent_s = self._client.silent_s
        self._client = None
        now_ns = time.monotonic_ns()
        for session in list(self._sessions.values()):
            self._apply(session, session.close(now_ns))

    # Connection.

    def _on_connected(self, client: Client) -> None:
        """Subscribe, and offer sessions to all known peers."""
        if client.closed.done():
            return
        self._client = client
        filters = [(frame_topic(to=self._device, sender="x").removesuffix("x") + "+", 0)]
        if not self._at.peers:
            filters.append((announcement_topic(device="x").removesuffix("x") + "+", 0))
        client.write(packets.encode_subscribe(1, filters))
        self._last_failure = ""
        logger.info("%s: connected to the hub %s", self._device, self._lookup)
        now_ns = time.monotonic_ns()
        for session in self._sessions.values():
            session.offer_now(now_ns)
        self._schedule_timer()

    async def _announce_until_closed(self, client: Client) -> None:
        topic = packets.string_field(announcement_topic(device=self._device))
        while not client.closed.done():
            if client.unsent_bytes < UNSENT_HIGH_BYTES:
                envelope = announcement(self._at.key, self._device)
                client.write(packets.publish_frames(topic, [envelope]))
            self._forget_absent_peers()
            self._choose_after(CHOOSE_S)
            await asyncio.wait([client.closed], timeout=ANNOUNCE_S * self._random.uniform(0.8, 1.2))

    async def _send_probe(self, client: Client) -> None:
        with suppress(ConnectionError):
            await client.wait_for_replies()
            self.sizes.on_answer()

    def _disconnect(self) -> None:
        for session in list(self._sessions.values()):
            self.close_session(session)
        for timer in (self._timer, self._choice):
            if timer is not None:
                timer.cancel()
        if self._client is not None:
            self._client.disconnect()
            self._client = None

    def _log_failure(self, reason: str) -> None:
        if reason != self._last_failure:
            self._last_failure = reason
            logger.info("%s: not connected to the hub %s: %s", self._device, self._lookup, reason)

    # Peers.

    def _on_publish(self, levels: list[str], payload: bytes) -> None:
        """Handle an announcement, or an envelope for this device. `levels` are the levels of the topic."""
        sender = levels[-1]
        if sender == self._device:
            return
        if len(levels) == 3:
            self._on_announcement(sender, payload)
            return
        session = self._sessions.get(sender)
        if session is None:
            if not is_envelope(self._at.key, sender, self._device, payload):
                self._refuse(sender, "of_strangers")
                return
            if not (self._note_peer(sender) and self._make_session(sender)):
                return
            session = self._sessions[sender]
        is_wanted = self._owner.wants_link(sender)
        self._apply(session, session.receive(payload, time.monotonic_ns(), wanted=is_wanted))

    def _on_announcement(self, peer: str, payload: bytes) -> None:
        if not is_announcement(self._at.key, peer, payload):
            self._refuse(peer, "refused")
            return
        is_new = peer not in self._peers
        if not self._note_peer(peer):
            return
        if (session := self._sessions.get(peer)) is not None:
            session.offer_now(time.monotonic_ns())
            self._schedule_timer()
        if is_new:
            self._choose_after(CHOOSE_S)

    def _refuse(self, sender: str, counter: str) -> None:
        """Count a message with a wrong tag, and log the first one."""
        if not self._counters[counter] and is_id(sender):
            text = (
                "%s: a message of %s at the hub %s has failed authentication; do all devices there have the same "
                "key_file?"
            )
            logger.warning(text, self._device, sender, self._lookup)
        self._counters[counter] += 1

    def _note_peer(self, peer: str) -> bool:
        """Record activity of a peer, and return whether the peer may have a session."""
        if self._at.peers or not is_id(peer):
            return peer in self._sessions
        if self._peers.note(peer, asyncio.get_running_loop().time()):
            return True
        self._counters["no_room"] += 1
        return False

    def _make_session(self, peer: str) -> bool:
        """Add a session for a peer unless it has one. Return False if the session limit is reached."""
        if peer in self._sessions:
            return True
        if len(self._sessions) >= PEERS_MAX:
            needed = self._peers.chosen
            unused = [
                name for name, s in self._sessions.items() if not s.is_up and name not in needed
            ]
            if not unused:
                self._counters["no_room"] += 1
                return False
            self._remove_session(unused[0])
        self._add_session(peer)
        return True

    def _add_session(self, peer: str) -> None:
        now_ns = time.monotonic_ns()
        self._sessions[peer] = HubSession(self._device, peer, self._at.key, _draw_id, now_ns)

    def _remove_session(self, peer: str) -> None:
        self._counters.update(self._sessions.pop(peer).counters)
        self._topic_fields.pop(peer, None)

    def _choose_after(self, delay_s: float) -> None:
        if self._choice is None and self._client is not None and not self._at.peers:
            self._choice = asyncio.get_running_loop().call_later(delay_s, self._choose)

    def _choose(self) -> None:
        """Offer sessions to the chosen peers, and close those with peers that were released."""
        self._choice = None
        if self._client is None:
            return
        linked = {peer for peer in self._peers if peer in self._owner}
        for peer in self._peers.choose(linked, asyncio.get_running_loop().time()):
            if (session := self._sessions.get(peer)) is not None:
                self.close_session(session)
        for peer in self._peers.chosen:
            self._make_session(peer)
        self._schedule_timer()
        if not self._peers.chosen <= linked:
            self._choose_after(CHOOSE_AGAIN_S)

    def _wants_session(self, peer: str) -> bool:
        """Return whether to offer the peer a session."""
        is_chosen = bool(self._at.peers) or peer in self._peers.chosen
        return is_chosen and self._owner.wants_link(peer)

    def _forget_absent_peers(self) -> None:
        up = {peer for peer, session in self._sessions.items() if session.is_up}
        for peer in self._peers.forget_absent(up, asyncio.get_running_loop().time()):
            if peer in self._sessions:
                self._remove_session(peer)

    # Sessions.

    def _apply(self, session: HubSession, outcome: SessionOutcome) -> None:
        """Carry out the actions that a session has returned."""
        peer = session.peer
        if outcome.down and (old := self._pipes.pop(peer, None)) is not None:
            old.detach()
            self._owner.link_detached(peer, old)
        self.write(peer, outcome.send)
        if outcome.up:
            pipe = self._pipes[peer] = HubPipe(self, session)
            self._owner.link_at_hub(peer, pipe, session.rank)
        for frame in outcome.frames:
            if (current := self._pipes.get(peer)) is not None:
                self._owner.link_frame(peer, current, frame)
        if outcome.up or outcome.down or session.next_timer(wanted=True) is not None:
            self._schedule_timer()

    def _schedule_timer(self) -> None:
        """Schedule `_on_timer` for the earliest deadline of all sessions."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._client is None:
            return
        due = [
            due_ns
            for session in self._sessions.values()
            for due_ns in (session.next_timer(wanted=self._wants_session(session.peer)),)
            if due_ns is not None
        ]
        if due:
            delay_s = max(0.0, (min(due) - time.monotonic_ns()) / 1e9)
            self._timer = asyncio.get_running_loop().call_later(delay_s, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        now_ns = time.monotonic_ns()
        for session in list(self._sessions.values()):
            is_wanted = self._wants_session(session.peer)
            self._apply(session, session.handle_timer(now_ns, wanted=is_wanted))
        self._schedule_timer()


def _draw_id() -> int:
    """Return a random session id."""
    return secrets.randbelow(2**64 - 1) + 1
