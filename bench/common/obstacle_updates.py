"""The messages of `chain`: obstacle updates of about 120 bytes, and their reduction into a world.

All systems get the same updates. Update number n is about obstacle n % OBSTACLES and has version n + 1, so the final
state is known. Approach, distance and time differ between updates, so that compression gains no more than with real
ones. Payloads are created before the clock starts.

Checks count, order and final state of every window; lost or reordered updates are reported.
"""

from __future__ import annotations

import functools
import time
from random import Random
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq_agent.contract.messages import Obstacle, encode
from flockmq_agent.world.reducer import World
from flockmq_broker.mesh.clocks.clock import LOGICAL_BITS
from flockmq_broker.node.node import Delivered
from flockmq_broker.topics.topic_names import obstacle_topic

if TYPE_CHECKING:
    from collections.abc import Iterable

    from bench.systems.timestamps import Timestamps

__all__ = ["FORGED", "OBSERVER", "SITE", "Reducer", "updates", "version_of", "versions_problem"]

SITE: Final = "city"
OBSERVER: Final = "j-0-0"
FORGED: Final = "home/forged"
"""Topic of a relay's forged messages, so that they do not replace real ones."""
OBSTACLES: Final = 500
"""Number of obstacles of one observer; a real device rarely reports more."""
TTL_MS: Final = 600_000
"""Lifetime of an update: long enough that none expires within a window."""

_APPROACHES: Final = ("north", "east", "south", "west")


@functools.cache
def _topics(observer: str) -> list[str]:
    return [
        obstacle_topic(site=SITE, device=observer, obstacle=f"veh-{number}")
        for number in range(OBSTACLES)
    ]


def updates(first: int, count: int, observer: str = OBSERVER) -> list[tuple[str, bytes]]:
    """Return updates `first` to `first + count - 1` as topic and payload."""
    at_ms = time.time_ns() // 1_000_000
    random, topics = Random(first), _topics(observer)
    return [
        (
            topics[number % OBSTACLES],
            encode(
                Obstacle(
                    kind="stopped-vehicle",
                    state="present",
                    approach=_APPROACHES[number % len(_APPROACHES)],
                    distance_m=random.randrange(20_000) / 100,
                    version=number + 1,
                    at_ms=at_ms + number,
                    ttl_ms=TTL_MS,
                )
            ),
        )
        for number in range(first, first + count)
    ]


class _Version(msgspec.Struct):
    version: int


_decode: Final = msgspec.json.Decoder(_Version).decode


def version_of(payload: bytes) -> int:
    """Return the version in a payload: the number of the update plus one."""
    return _decode(payload).version


def versions_problem(payloads: list[bytes], first: int, count: int) -> str | None:
    """Return what is wrong with these payloads, which should be `count` updates from `first` on, in order."""
    versions = [version_of(payload) for payload in payloads]
    if versions == list(range(first + 1, first + count + 1)):
        return None
    different = len(set(versions))
    return (
        f"of {count} updates {count - different} were lost and {len(versions) - different} duplicated, "
        f"in {'order' if versions == sorted(versions) else 'disorder'}"
    )


class Reducer:
    """Reduces updates into a world, and checks a window of them.

    Args:
        timestamps: Where progress is recorded.
    """

    def __init__(self, timestamps: Timestamps) -> None:
        self._timestamps = timestamps
        self._world = World(SITE, "far")
        self._payloads: list[bytes] = []
        self._stamping = False
        self._last_ns = 0

    def start_window(self, *, stamping: bool) -> None:
        """Start a window; with `stamping`, the time of each update is recorded."""
        self._payloads = []
        self._stamping = stamping
        self._timestamps.count = 0

    def reduce(self, batch: list[Delivered]) -> None:
        """Reduce updates."""
        now_ns = time.monotonic_ns()
        self._world.apply_batch(batch, now_ns)
        payloads = self._payloads
        before = len(payloads)
        payloads += [message.payload for message in batch]
        self._last_ns = time.monotonic_ns()
        if self._stamping:
            for number in range(before, len(payloads)):
                self._timestamps.reduced[number] = self._last_ns
        self._timestamps.count = len(payloads)

    def reduce_foreign(self, messages: Iterable[tuple[str, bytes]]) -> None:
        """Reduce messages of another system, which have no clock of their own."""
        clock = time.time_ns() // 1_000_000 << LOGICAL_BITS
        self.reduce(
            [
                Delivered(OBSERVER, 1, clock, 0, topic, payload, retained=False, rebuild=False)
                for topic, payload in messages
            ]
        )

    def check(self, first: int, count: int) -> dict[str, int | str | None]:
        """Return what is wrong with the window: lost or reordered updates, or a wrong final state."""
        problem = versions_problem(self._payloads, first, count)
        if problem is None and not self._final_state_matches(first, count):
            problem = "the final state does not match the updates"
        return {"problem": problem, "last_ns": self._last_ns}

    def _final_state_matches(self, first: int, count: int) -> bool:
        seen = self._world.snapshot().obstacles
        return all(
            seen[OBSERVER, f"veh-{number % OBSTACLES}"].event.version == number + 1
            for number in range(max(first, first + count - OBSTACLES), first + count)
        )
