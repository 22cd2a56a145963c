"""Sums up a swarm's IP packets, and computes the least traffic that its workload needs. This module does no I/O."""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from dataclasses import dataclass
from itertools import takewhile
from typing import TYPE_CHECKING, Final, NamedTuple

from bench.rovers.workload import MOVING, OPERATIONS, publishes
from bench.warehouse import airtime
from bench.warehouse.packets import MTU_BYTES, TCP_BYTES

if TYPE_CHECKING:
    from collections.abc import Iterator

__all__ = ["Transfer", "in_sequence", "limit", "segments", "totals", "with_acks"]

FORWARDING_S: Final = 0.0003
"""How long an access point takes to pass a packet on. An estimate."""
WRITE_S: Final = 0.00013
"""The time between the copies of a bundle for two neighbours: the median among five real rovers on x86."""
LEAST_MESSAGE_BYTES: Final = 40
TLS_BYTES: Final = 22
LIMIT_S: Final = 30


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


def in_sequence(transfers: list[Transfer]) -> list[Transfer]:
    """Delay the packets that a rover has sent at the same instant. Otherwise too many would share a transmission."""
    free_s: dict[int | None, float] = {}
    spaced = []
    for each in sorted(transfers):
        at_s = max(each.at_s, free_s.get(each.sender, each.at_s))
        free_s[each.sender] = at_s + WRITE_S
        spaced.append(each._replace(at_s=at_s))
    return spaced


@dataclass
class _Receiver:
    """One end of a TCP connection."""

    received_s: float = -math.inf
    is_interactive: bool = False
    owes_ack: bool = False


def with_acks(transfers: list[Transfer]) -> list[Transfer]:
    """Return TCP segments between rovers, together with the acknowledgements that Linux sends for them.

    Linux acknowledges each segment at once, until the receiver has promptly sent data back. It then takes the
    connection for interactive, and waits for more such data, or for a second segment. A wait in vain ends that mode.
    Links between rovers are quiet enough to change their mode all the time.
    """
    acks = []
    ends: dict[tuple[int | None, int | None], _Receiver] = defaultdict(_Receiver)

    def end_wait(here: int | None, there: int | None, now_s: float) -> _Receiver:
        end = ends[here, there]
        if end.owes_ack and now_s - end.received_s > airtime.DELAYED_ACK_S:
            acks.append(Transfer(end.received_s + airtime.DELAYED_ACK_S, here, there, TCP_BYTES))
            end.owes_ack = end.is_interactive = False
        return end

    for at_s, sender, receiver, _ in sorted(transfers):
        near, far = end_wait(sender, receiver, at_s), end_wait(receiver, sender, at_s)
        near.owes_ack = False
        near.is_interactive |= at_s - near.received_s < airtime.DELAYED_ACK_S
        far.received_s, far.owes_ack = at_s, far.is_interactive and not far.owes_ack
        if not far.owes_ack:
            delay_s = airtime.PROMPT_ACK_S if far.is_interactive else 0  # once it is read
            acks.append(Transfer(at_s + delay_s, receiver, sender, TCP_BYTES))
    for here, there in ends:
        end_wait(here, there, math.inf)
    return transfers + acks


def totals(transfers: list[Transfer], seconds: float) -> dict[str, float]:
    """Return links, packets, bytes and the busy share of the channel. A packet between rovers crosses the air twice."""
    by_rover: dict[int, list[tuple[float, bool, int]]] = {}
    for at_s, sender, receiver, size in transfers:
        if sender is not None:
            by_rover.setdefault(sender, []).append((at_s, False, size))
        if receiver is not None:
            by_rover.setdefault(receiver, []).append((at_s + FORWARDING_S, True, size))
    pairs = {frozenset((each.sender, each.receiver)) for each in transfers}
    return {
        "links": sum(None not in pair for pair in pairs),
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
