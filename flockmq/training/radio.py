"""Carries messages between the rovers of an episode, with delay, loss and splits.

It imitates what the mesh guarantees, and not its protocol. A message at QoS 0 arrives once or never. All others arrive
in order: a loss delays them, and after a split the newest one of each topic arrives.
"""

from __future__ import annotations

import asyncio
import math
import time
from functools import partial
from itertools import permutations
from typing import TYPE_CHECKING, NamedTuple, Protocol

from flockmq.testing.conditions import RESEND_S
from flockmq.testing.network import LATENCY_S
from flockmq_broker.api.node import LINK_TIMEOUT_MS
from flockmq_broker.api.topics import delivery_policy

if TYPE_CHECKING:
    import random
    from collections.abc import Iterable, Mapping, Sequence

    from flockmq.testing.conditions import Conditions
    from flockmq_broker.api.topics import Delivered


class Split(NamedTuple):
    """A time in which some rovers reach only each other."""

    from_s: float
    until_s: float
    rovers: frozenset[str]


class Receiver(Protocol):
    """A rover, as the others' links see it."""

    def receive(self, messages: Sequence[Delivered]) -> None:
        """Take messages of one other rover."""

    def note_link(self, peer: str, *, is_up: bool) -> None:
        """Note that the link to another rover has come up, or has timed out."""


class Radio:
    """The links between all rovers.

    Args:
        receivers: The rovers by name.
        conditions: Those of every link.
        chance: Decides delays and losses.
    """

    def __init__(
        self,
        receivers: Mapping[str, Receiver],
        conditions: Conditions,
        chance: random.Random,
    ) -> None:
        self._links = {
            (one, other): _Link(one, receivers[other], conditions, chance)
            for one, other in permutations(receivers, 2)
        }

    def link_all(self) -> None:
        """Tell the rovers that their links are up."""
        for link in self._links.values():
            link.note_state(is_up=True)

    def schedule_splits(self, splits: Iterable[Split]) -> None:
        """Begin the splits' clock now."""
        loop = asyncio.get_running_loop()
        for from_s, until_s, rovers in splits:
            for (one, other), link in self._links.items():
                if (one in rovers) != (other in rovers):
                    loop.call_later(from_s, link.cut)
                    if until_s < math.inf:
                        loop.call_later(until_s, link.heal)

    def send(self, sender: str, messages: Sequence[Delivered]) -> None:
        """Send messages in one packet to each other rover."""
        for (one, _), link in self._links.items():
            if one == sender:
                link.send(messages)


class _Link:
    """The link from one rover to another."""

    def __init__(
        self, sender: str, receiver: Receiver, conditions: Conditions, chance: random.Random
    ) -> None:
        self._receive, self._conditions, self._chance = receiver.receive, conditions, chance
        self.note_state = partial(receiver.note_link, sender)
        self._timeout: asyncio.TimerHandle
        self._loop = asyncio.get_running_loop()
        self._cuts = 0
        self._held: dict[str, Delivered] = {}
        """The newest reliable message of each topic that a split holds up."""
        self._reliable_at_s = 0.0
        """When the last reliable message arrives."""

    def cut(self) -> None:
        self._cuts += 1
        if self._cuts == 1:
            self._timeout = self._loop.call_later(
                LINK_TIMEOUT_MS / 1000, partial(self.note_state, is_up=False)
            )

    def heal(self) -> None:
        self._cuts -= 1
        if self._cuts:
            return
        self._timeout.cancel()
        if self._timeout.when() <= self._loop.time():
            self.note_state(is_up=True)
        held, self._held = list(self._held.values()), {}
        if messages := [message for message in held if not _has_expired(message)]:
            self.send(messages)

    def send(self, messages: Sequence[Delivered]) -> None:
        if self._cuts:
            for message in _reliable(messages):
                self._held.pop(message.topic, None)
                self._held[message.topic] = message
            return
        chance, (least_s, most_s), loss = self._chance, *self._conditions
        at_s = self._loop.time() + max(chance.uniform(least_s, most_s), LATENCY_S)
        resend_s = 0.0
        while chance.random() < loss:
            resend_s += RESEND_S
        arriving = [] if resend_s else list(messages)
        if reliable := _reliable(messages):
            self._reliable_at_s = max(self._reliable_at_s, at_s + resend_s)
            if self._reliable_at_s > at_s:
                self._loop.call_at(self._reliable_at_s, self._receive, reliable)
                arriving = [message for message in arriving if not message.qos]
        if arriving:
            self._loop.call_at(at_s, self._receive, arriving)


def _reliable(messages: Iterable[Delivered]) -> list[Delivered]:
    return [message for message in messages if message.qos]


def _has_expired(message: Delivered) -> bool:
    policy = delivery_policy(message.topic, message.payload, message.qos, message.retained)
    return 0 < policy.lifetime_ms < (time.monotonic_ns() - message.published_ns) / 1e6
