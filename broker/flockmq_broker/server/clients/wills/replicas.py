"""Replicates wills to neighbours, which publish them if the device is lost together with its clients.

Power may fail for a device and its programs at the same time. So each device sends its clients' wills to its
neighbours, over their links. When a link goes down, the neighbour queries the mesh for these clients. If the device
answers, it has other links, and this neighbour's replicas are no longer needed. If nobody answers within the time that
a client may be silent, the neighbour takes the will over: `registry.py` then queries again, and publishes the will if
there is still no answer.

Assumes: a device that answers has replicas at the neighbours through which it is reached. On failure: a will that is
too long, exceeds the quota or is on a topic that the neighbour may not write is published only by the client's own
device, once that is back. Malformed messages are ignored.
"""

import asyncio
import time
from collections.abc import Iterable
from typing import Annotated, Final, NamedTuple

import msgspec

from flockmq_broker.base.logs import get_logger
from flockmq_broker.mesh.limits import FRAME_BYTES_MAX, LINK_TIMEOUT_MS
from flockmq_broker.mesh.wire.bundle import INTEGER_MAX
from flockmq_broker.mqtt.client_packets import Will
from flockmq_broker.security.acl.permissions import client_may_publish
from flockmq_broker.server.clients.wills.answers import Answers
from flockmq_broker.server.clients.wills.registry import Wills
from flockmq_broker.server.clients.wills.will import RegisteredWill
from flockmq_broker.server.ingress import LinkIngress
from flockmq_broker.server.limits import Limits
from flockmq_broker.topics.contract import Route, classify
from flockmq_broker.topics.topic_names import TopicError, check_topic_name

logger = get_logger(__name__)

MESSAGE_BYTES_MAX: Final = FRAME_BYTES_MAX // 3
"""A message is closed by the will with which it reaches this size, so two of the longest wills and KEYS_MAX keys fit
into a frame. Longer wills are not replicated; typical ones have 100 bytes."""
COPIES_BYTES_MAX: Final = 512 * 1024
"""Quota for one neighbour's wills: 1 KiB for each of 512 clients."""
KEYS_MAX: Final = 500
"""Keys of settled wills in one message: 17 KB."""
WAIT_S_MAX: Final = 1 << 33
"""Upper bound of `wait_s`: a will delay has 32 bits, and the time that a client may be silent is added to it."""


class WillReplica(NamedTuple):
    """The replica of a will, as it is sent to neighbours."""

    client_id: str
    session: str
    topic: str
    payload: bytes
    qos: Annotated[int, msgspec.Meta(ge=0, le=2)]
    retained: bool
    properties: bytes
    wait_s: Annotated[float, msgspec.Meta(ge=0, lt=WAIT_S_MAX)]
    """How long the client may be silent, plus the will delay."""
    number: Annotated[int, msgspec.Meta(ge=0, le=INTEGER_MAX - 1)]
    """The will's id, with which any device publishes it."""


class WillChanges(msgspec.Struct, array_like=True):
    """A message to a neighbour: how the wills of the sender's clients have changed."""

    everything: bool
    """Whether this begins a full list, which replaces the last one."""
    held: list[WillReplica]
    settled: list[str]
    """Keys of wills that are no longer needed."""


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(WillChanges).decode


class _Neighbour:
    """The will replicas received from one neighbour."""

    def __init__(self, boot: int) -> None:
        self.boot = boot
        """The neighbour's boot number, which identifies its process."""
        self.copies: dict[str, WillReplica] = {}
        """The replicas by will key."""
        self.timers: dict[str, asyncio.TimerHandle] = {}
        """By will key, while the link is down: the timer that takes the will over."""
        self.size_bytes = 0
        self.last_seen_s = 0.0
        """The monotonic time of the neighbour's last message about wills or, if later, of its link's last frame."""
        self.query: int | None = None
        """The id of the query that was sent when the link last went down."""

    def put(self, key: str, copy: WillReplica) -> None:
        """Add a replica, replacing any with the same key."""
        self.drop(key)
        self.copies[key] = copy
        self.size_bytes += _size_bytes(copy)

    def drop(self, key: str) -> WillReplica | None:
        """Remove a replica and return it."""
        if (timer := self.timers.pop(key, None)) is not None:
            timer.cancel()
        copy = self.copies.pop(key, None)
        if copy is not None:
            self.size_bytes -= _size_bytes(copy)
        return copy


class WillReplicator:
    """Sends one broker's wills to its neighbours, and keeps the replicas of theirs.

    Args:
        wills: The wills of the broker's clients; also takes over the wills of lost neighbours.
        links: The links to neighbours.
        device: This device's name.
        limits: The broker's limits.
        secured: Whether the fleet has identities.
    """

    def __init__(
        self, wills: Wills, links: LinkIngress, device: str, limits: Limits, *, secured: bool
    ) -> None:
        self._wills = wills
        self._links = links
        self._device = device
        self._limits = limits
        self._secured = secured
        self.due = False
        """Whether `send` has something to do."""
        self._has_full_list: dict[str, bool] = {}
        """By linked neighbour: whether it has been sent the full list."""
        self._changes: dict[str, RegisteredWill | None] = {}
        """By will key: wills that neighbours do not know yet, or None for wills that are no longer needed."""
        self._neighbours: dict[str, _Neighbour] = {}
        """Replicas by neighbour. A former neighbour stays as long as this device has any of its wills."""
        wills.on_change = self._on_change
        wills.on_found = self._on_found
        wills.on_resumed = self._on_resumed
        links.receive_wills(self._on_message)

    def close(self) -> None:
        """Drop all replicas, so that no more wills are taken over."""
        for neighbour in self._neighbours.values():
            for key in list(neighbour.copies):
                neighbour.drop(key)

    def revoke(self, peer: str) -> None:
        """Drop the wills from a device whose certificate is revoked."""
        neighbour = self._neighbours.pop(peer, None)
        if neighbour is not None:
            for key in list(neighbour.copies):
                neighbour.drop(key)
            self._wills.give_back(peer, self._wills.taken_over_from(peer))

    def on_link(self, peer: str, *, up: bool) -> None:
        """Note that the link to a neighbour came up or went down."""
        if up:
            self._wills.has_met_others = True
            self._has_full_list[peer] = False
            self.due = True
            self._neighbours = {
                name: neighbour
                for name, neighbour in self._neighbours.items()
                if name in self._has_full_list
                or neighbour.copies
                or self._wills.taken_over_from(name)
            }
            return
        self._has_full_list.pop(peer, None)
        neighbour = self._neighbours.get(peer)
        if neighbour is None:
            return
        loop = asyncio.get_running_loop()
        for key, copy in neighbour.copies.items():
            if key not in neighbour.timers:
                timer = loop.call_later(copy.wait_s, self._take_over, peer, key)
                neighbour.timers[key] = timer
        neighbour.last_seen_s = max(
            neighbour.last_seen_s, time.monotonic() - LINK_TIMEOUT_MS / 1000
        )
        wills = [self._registered_will(neighbour, copy) for copy in neighbour.copies.values()]
        neighbour.query = self._wills.search(wills)

    def _on_found(self, answers: Answers) -> None:
        """Drop the replicas of wills whose clients were found. Their device's current neighbours have their own."""
        for name, neighbour in self._neighbours.items():
            if name in self._has_full_list:
                continue
            for key in answers.keys & neighbour.copies.keys():
                if answers.cancel(
                    self._registered_will(neighbour, neighbour.copies[key]), neighbour.query
                ):
                    neighbour.drop(key)

    def _on_resumed(self, device: str, session: str) -> None:
        """Drop the will that a client left on a device, since it has resumed its session on another."""
        if (neighbour := self._neighbours.get(device)) is not None:
            for key in [key for key, copy in neighbour.copies.items() if copy.session == session]:
                neighbour.drop(key)

    # Sending.

    def _on_change(self, key: str, registration: RegisteredWill | None) -> None:
        if self._has_full_list:
            self._changes[key] = registration
            self.due = True

    def send(self) -> None:
        """Send the changes, at the end of a turn. A new neighbour gets the full list once its end of the link is up."""
        changes, self._changes = self._changes, {}
        wills = [will for will in changes.values() if will is not None]
        settled = [key for key, will in changes.items() if will is None]
        updates = self._messages(wills, settled) if changes else []
        for peer, informed in self._has_full_list.items():
            if informed:
                for message in updates:
                    self._links.send_wills(peer, message)
            else:
                everything = self._messages(self._wills.all_wills(), [], everything=True)
                self._has_full_list[peer] = all(
                    self._links.send_wills(peer, message) for message in everything
                )
        self.due = not all(self._has_full_list.values())

    def _messages(
        self, wills: Iterable[RegisteredWill], settled: list[str], *, everything: bool = False
    ) -> list[bytes]:
        """Encode changes as messages that fit into a frame."""
        messages = []
        changes = WillChanges(everything, [], settled[:KEYS_MAX])
        size_bytes = 0
        if (topic_bridge := self._wills.topic_bridge) is not None:
            wills = [will for will in wills if not topic_bridge.keeps_will(will)]
        for copy in map(self._copy, wills):
            if _size_bytes(copy) > MESSAGE_BYTES_MAX or classify(copy.topic).route is Route.LOCAL:
                continue
            changes.held.append(copy)
            size_bytes += _size_bytes(copy)
            if size_bytes > MESSAGE_BYTES_MAX:
                messages.append(_encode(changes))
                changes, size_bytes = WillChanges(everything=False, held=[], settled=[]), 0
        messages.append(_encode(changes))
        if settled[KEYS_MAX:]:
            messages += self._messages([], settled[KEYS_MAX:])
        return messages

    def _copy(self, registration: RegisteredWill) -> WillReplica:
        wait_s = (
            registration.keep_alive_s * self._limits.keep_alive_factor or self._limits.reconnect_s
        )
        topic, payload, qos, retained, properties, delay_s = registration.will
        return WillReplica(
            registration.client_id,
            registration.session,
            topic,
            payload,
            qos,
            retained,
            properties,
            wait_s + delay_s,
            registration.number,
        )

    # Receiving.

    def _on_message(self, peer: str, message: bytes) -> None:
        try:
            changes = _decode(message)
        except (ValueError, RecursionError) as error:  # msgspec's errors are ValueErrors
            logger.warning("%s: malformed wills from %s: %s", self._device, peer, error)
            return
        if peer not in self._has_full_list:
            return
        boot = self._links.boot_of(peer)
        is_known = peer in self._neighbours
        neighbour = self._neighbours.setdefault(peer, _Neighbour(boot))
        if changes.everything and is_known and neighbour.boot == boot:
            # The neighbour has not restarted, so any will that its full list omits is no longer needed.
            changes.settled.extend((*neighbour.copies, *self._wills.taken_over_from(peer)))
        elif changes.everything:
            # The neighbour has restarted, and no longer knows when it last saw the clients of its restored wills.
            for copy in list(neighbour.copies.values()):
                self._wills.cancel_if_moved_here(self._registered_will(neighbour, copy))
        neighbour.boot, neighbour.last_seen_s = boot, time.monotonic()
        for key in changes.settled:
            neighbour.drop(key)
        wills = [self._registered_will(neighbour, copy) for copy in changes.held]
        self._wills.give_back(peer, {*changes.settled, *(will.key for will in wills)})
        for will, copy in zip(wills, changes.held, strict=True):
            neighbour.drop(will.key)
            if neighbour.size_bytes + _size_bytes(copy) > COPIES_BYTES_MAX:
                logger.warning(
                    "%s: %s has more wills than this device can keep copies of", self._device, peer
                )
                return
            if self._may_publish(peer, copy):
                neighbour.put(will.key, copy)

    def _registered_will(self, neighbour: _Neighbour, copy: WillReplica) -> RegisteredWill:
        will = Will(copy.topic, copy.payload, copy.qos, copy.retained, copy.properties)
        return RegisteredWill(
            copy.session,
            copy.client_id,
            will,
            int(copy.wait_s),
            0,
            copy.number,
            last_seen_s=neighbour.last_seen_s,
        )

    def _may_publish(self, peer: str, copy: WillReplica) -> bool:
        """Return whether a program may publish a will, both on the neighbour and on this device."""
        try:
            check_topic_name(copy.topic)
        except TopicError:
            return False
        return classify(copy.topic).route in {Route.TREE, Route.FLOOD} and all(
            client_may_publish(copy.topic, device, None, secured=self._secured)
            for device in (peer, self._device)
        )

    def _take_over(self, peer: str, key: str) -> None:
        neighbour = self._neighbours[peer]
        copy = neighbour.drop(key)
        if copy is not None:
            # Add the link timeout: the neighbour had been silent for that long when the link went down.
            self._wills.take_over(
                peer, self._registered_will(neighbour, copy), copy.wait_s + LINK_TIMEOUT_MS / 1000
            )


def _size_bytes(copy: WillReplica) -> int:
    return len(_encode(copy))
