"""Agents, which send operations as MQTT clients, and what their operations must lead to.

The n-th addition to a counter has the amount (-4) ** n, so the n-th digit of the total tells how often it was counted.

An operation on a set comes together with a *witness*: the addition of an element that no other operation names. A
device that shows the witness has seen the operation. So the specification of an observed-remove set can be checked from
outside, without dots or contexts: an element is present if the device has seen an addition of it that none of the
removals that it has seen had observed, directly or through an operation that had.

Each report of an obstacle has a position of its own, which tells which report places a shared obstacle.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, cast

from flockmq_broker.mqtt import packets

if TYPE_CHECKING:
    from collections.abc import Container, Sequence

    from sim.devices.tcp import Endpoint
    from sim.lives.view import Key
    from sim.lives.write import Write

__all__ = ["AgentClient", "SetOperation", "SharedReport", "allowed_places", "allowed_presence"]

LOCAL: Final = "local/flockmq/"


class AgentClient(asyncio.Protocol):
    """A client that publishes some operations at QoS 1, in one segment.

    If it `is_held`, that segment waits in the device's kernel until `release`.
    """

    def __init__(self, operations: Sequence[tuple[str, bytes]], *, is_held: bool = False) -> None:
        self._operations, self._is_held, self._acknowledgements = operations, is_held, 0
        self._parser = packets.PacketParser()
        self.has_sent, self.is_acknowledged = asyncio.Event(), asyncio.Event()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Begin a clean session."""
        self._transport = cast("Endpoint", transport)
        self._transport.write(packets.encode_connect("agent", 0))

    def data_received(self, data: bytes) -> None:
        """Publish, and count the acknowledgements."""
        for kind, _, _ in self._parser.packets(data):
            if kind == packets.CONNACK:
                if self._is_held:
                    self._transport.far.pause_reading()
                self._transport.write(
                    b"".join(
                        packets.encode_publish(LOCAL + topic, payload, 1, packet_id=number)
                        for number, (topic, payload) in enumerate(self._operations, 1)
                    )
                )
                self.has_sent.set()
            elif kind == packets.PUBACK:
                self._acknowledgements += 1
        if self._acknowledgements == len(self._operations):
            self.is_acknowledged.set()
            self._transport.close()

    def release(self) -> None:
        """Let the device read the operations."""
        self._transport.far.resume_reading()


@dataclass(frozen=True, slots=True)
class SetOperation:
    """An addition or a removal that an agent has sent."""

    element: Key
    witness: Key
    is_addition: bool
    observed: frozenset[Key]
    """All that the device showed before it got the operation."""
    maybe_observed: frozenset[Key] | None
    """All that it showed afterwards; None if it has ended before."""


def allowed_presence(operations: Sequence[SetOperation], shown: Container[Key]) -> set[bool]:
    """Return whether an element may be present and whether it may be absent, given the witnesses that are shown."""
    seen = [each for each in operations if each.witness in shown]
    additions = {each.witness for each in seen if each.is_addition}
    surely_left = maybe_left = additions
    for removal in (each for each in seen if not each.is_addition):
        if removal.element in removal.observed:
            maybe_left = maybe_left - removal.observed
        surely_left = surely_left - _maybe_preceding(operations, removal)
    return {bool(surely_left), bool(maybe_left)}


def _maybe_preceding(operations: Sequence[SetOperation], last: SetOperation) -> set[Key]:
    """Return the witnesses that may causally precede an operation: those it has observed, and theirs in turn."""
    earlier = operations[: operations.index(last)]
    witnesses = set(last.maybe_observed or (each.witness for each in earlier))
    for each in reversed(earlier):
        if each.witness in witnesses:
            witnesses |= each.maybe_observed or each.observed
    return witnesses


@dataclass(frozen=True, slots=True)
class SharedReport:
    """A report of an obstacle whose id is the fleet's."""

    write: Write
    observed: frozenset[object]
    """The numbers of the reports that its device showed."""


def allowed_places(reports: Sequence[SharedReport], shown: Container[object]) -> set[object]:
    """Return the numbers of the shown reports that may place their obstacle. With right clocks, that is the last one.

    A report beats those that it has observed, and those with an earlier date. It may inherit the date of any before it.
    """
    allowed: set[object] = set()
    latest_s = 0.0
    for at, report in enumerate(reports, 1):
        number = report.write.value
        latest_s = max(latest_s, report.write.at_s, report.write.dated_s)
        if number in shown and not any(
            number in each.observed or each.write.dated_s > latest_s
            for each in reports[at:]
            if each.write.value in shown
        ):
            allowed.add(number)
    return allowed
