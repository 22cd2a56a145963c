"""Reservations: the retained values with which devices reserve the topics of their exclusive commands.

A device retains its exclusive topics on `flock/v1/{site}/commands/{device}`, each with its safest payload. So the
reservation outlives its device, and reaches devices that restart or join later. `leases.py` enforces the reservations.

A device repairs its own reservation whenever the retained one differs, and so withdraws it after a command was removed.
It also deletes retained values on its exclusive topics, which a joining device could receive before the reservation.

On failure: a reservation that is unreadable, or that another device has written, reserves nothing.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Annotated, Final

import msgspec

from flockmq_broker.mesh.events import MeshFullError
from flockmq_broker.mesh.wire.expiry import FALLBACK_BYTES_MAX
from flockmq_broker.topics.contract import classify, parse
from flockmq_broker.topics.topic_names import commands_topic, is_publishable

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.mesh.retained_map.retained_map import RetainedMap

TOPICS_MAX: Final = 8
"""The maximum number of exclusive topics that one device can reserve: as many as it may have commands."""
REPAIR_S: Final = 0.25
"""The delay before a device restores its overwritten reservation. It limits the traffic if another writer keeps
overwriting the reservation. The value is an estimate."""
_RESERVED: Final = ("flock/", "mesh/", "local/", "$")


class TopicReservation(msgspec.Struct):
    """The retained payload with which a device reserves the topics of its exclusive commands."""

    exclusive: Annotated[
        dict[str, Annotated[str, msgspec.Meta(max_length=FALLBACK_BYTES_MAX)]],
        msgspec.Meta(max_length=TOPICS_MAX),
    ]
    """By reserved topic: the safest payload, which subscribers get when the reserving device is gone."""


def may_be_leased(topic: str) -> bool:
    """Return whether another device's command may own a topic.

    Reserved topics are excluded, because this device would deliver their fallbacks with its own rights.
    """
    return not topic.startswith(_RESERVED)


class Reservations:
    """Tracks which command topics other devices have reserved, and publishes this device's reservation.

    Args:
        device: This device's id.
        values: The mesh's retained values.
        retain: Publishes a retained payload on a topic without any check, or raises `MeshFullError`.
        on_reservation: Called with a topic, another device, and the safest payload; None if the reservation has ended.
    """

    def __init__(
        self,
        device: str,
        values: RetainedMap,
        retain: Callable[[str, bytes], None],
        on_reservation: Callable[[str, str, bytes | None], None],
    ) -> None:
        self._device, self._values = device, values
        self._retain, self._on_reservation = retain, on_reservation
        self._topic = ""
        """The topic of this device's reservation; empty while the node does not run."""
        self._own: dict[str, str] = {}
        self._pending: set[str] = set()
        """Reserved topics whose safest payload is unknown. While there are any, the previous run's reservation
        stays."""
        self._by_topic: dict[str, dict[str, str]] = {}
        """The contents of the retained reservations, by their topics. The quotas of the retained map bound them."""
        self._timer: asyncio.TimerHandle | None = None

    def start(self, site: str) -> None:
        """Read the stored reservations. A node that knows no site uses the default one for its own reservation."""
        self._topic = commands_topic(site=site or "home", device=self._device)
        for topic, _ in self._values.beginning_with("flock/v1/"):
            self.on_retained(topic)

    def close(self) -> None:
        """Stop repairing this device's reservation, and cancel the timer."""
        self._topic = ""
        if self._timer is not None:
            self._timer.cancel()

    def reserve(self, topic: str) -> None:
        """Reserve a command's topic, unless it is local. The reservation is published with the first message."""
        if may_be_leased(topic):
            self._pending.add(topic)

    def on_own_lease(self, topic: str, fallback: bytes) -> None:
        """Publish a topic's reservation at its first leased message, whose fallback becomes the safest payload."""
        if topic in self._pending:
            self._pending.remove(topic)
            self._own[topic] = fallback.decode()
            self._repair()

    def on_retained(self, topic: str) -> None:
        """Handle a changed retained value: report other devices' reservations, and repair this device's if needed."""
        if topic in self._own:
            self._repair_soon()
        if "/commands/" not in topic or classify(topic).name != "commands":
            return
        device = parse(topic)["device"]
        before, reserved = self._by_topic.pop(topic, {}), self._read(topic, device)
        if reserved:
            self._by_topic[topic] = reserved
        if device == self._device:
            self._repair_soon()
            return
        for reserved_topic in before:
            if reserved_topic not in reserved:
                self._on_reservation(reserved_topic, device, None)
        for reserved_topic, safest in reserved.items():
            self._on_reservation(reserved_topic, device, safest.encode())

    def _read(self, topic: str, device: str) -> dict[str, str]:
        entry = self._values.get(topic)
        if entry is None or entry.origin != device:
            return {}
        try:
            reserved = msgspec.json.decode(entry.payload, type=TopicReservation).exclusive
        except (ValueError, RecursionError):  # also a deletion
            return {}
        return {
            t: safest for t, safest in reserved.items() if is_publishable(t) and may_be_leased(t)
        }

    def _repair_soon(self) -> None:
        if self._timer is None and self._topic:
            self._timer = asyncio.get_running_loop().call_later(REPAIR_S, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        self._repair()

    def _repair(self) -> None:
        if self._pending or not self._topic:
            return
        reservations = [topic for topic in self._by_topic if parse(topic)["device"] == self._device]
        unwanted = [topic for topic in reservations if topic != self._topic or not self._own]
        try:
            for topic in unwanted:
                self._delete(topic)
            if self._own and self._read(self._topic, self._device) != self._own:
                self._retain(self._topic, msgspec.json.encode(TopicReservation(self._own)))
            for (
                topic
            ) in self._own:  # after the reservation, which hides the deletion from subscribers
                self._delete(topic)
        except MeshFullError:
            self._repair_soon()

    def _delete(self, topic: str) -> None:
        if (entry := self._values.get(topic)) is not None and entry.payload:
            self._retain(topic, b"")
