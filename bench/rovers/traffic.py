"""Sums up a swarm's IP packets, and computes the least traffic that its workload needs. This module does no I/O."""

from __future__ import annotations

from collections import Counter
from itertools import takewhile
from typing import TYPE_CHECKING, Final, NamedTuple

from bench.rovers.workload import MOVING, OPERATIONS, publishes
from bench.warehouse import airtime
from bench.warehouse.packets import MTU_BYTES, TCP_BYTES, Packet

if TYPE_CHECKING:
    from collections.abc import Iterator

__all__ = ["Transfer", "limit", "segments", "totals", "with_acks"]

FORWARDING_S: Final = 0.0003
"""How long an access point takes to pass a packet on. An estimate."""
LEAST_MESSAGE_BYTES: Final = 40
TLS_BYTES: Final = 22
LIMIT_S: Final = 10


class Transfer(NamedTuple):
    """An IP packet between two rovers. An end is None if it is wired, or a multicast group."""

    at_s: float
    sender: int | None
    receiver: int | None
    size: int


def segments(payload_bytes: int) -> Iterator[int]:
    """Yield the sizes of the packets that carry some bytes over TCP."""
    most = MTU_BYTES - TCP_BYTES
    return (TCP_BYTES + min(most, payload_bytes - at) for at in range(0, payload_bytes, most))


def with_acks(transfers: list[Transfer]) -> list[Transfer]:
    """Return TCP segments between rovers, together with their acknowledgements by the model of `airtime`."""
    by_link: dict[tuple[int, int], list[Packet]] = {}
    for at_s, sender, receiver, size in sorted(transfers):
        assert sender is not None
        assert receiver is not None
        packet = Packet(at_s, "", sender > receiver, is_tcp=True, size=size, purpose="")
        by_link.setdefault((min(sender, receiver), max(sender, receiver)), []).append(packet)
    return [
        Transfer(at_s, high if is_in else low, low if is_in else high, size)
        for (low, high), packets in by_link.items()
        for at_s, is_in, size in airtime.with_acks(packets)
    ]


def totals(transfers: list[Transfer], seconds: float) -> dict[str, float]:
    """Return packets, bytes and the busy share of the channel. A packet between two rovers crosses the air twice."""
    by_rover: dict[int, list[tuple[float, bool, int]]] = {}
    for at_s, sender, receiver, size in transfers:
        if sender is not None:
            by_rover.setdefault(sender, []).append((at_s, False, size))
        if receiver is not None:
            by_rover.setdefault(receiver, []).append((at_s + FORWARDING_S, True, size))
    return {
        "packets_s": len(transfers) / seconds,
        "kb_s": sum(each.size for each in transfers) / seconds / 1e3,
        "airtime": airtime.busy_share(by_rover.values(), seconds),
    }


def limit(size: int) -> dict[str, float]:
    """Return the totals if each agent sends each other one a packet for each step with news. Poses are no news."""
    transfers = []
    for rover in range(size):
        news = Counter(
            each.at_s
            for each in takewhile(lambda each: each.at_s < LIMIT_S, publishes(rover))
            if each.topic.startswith(OPERATIONS) and each.obstacle in {"", MOVING}
        )
        transfers += [
            Transfer(at_s, rover, other, TCP_BYTES + TLS_BYTES + LEAST_MESSAGE_BYTES * messages)
            for at_s, messages in news.items()
            for other in range(size)
            if other != rover
        ]
    return totals(with_acks(transfers), LIMIT_S)
