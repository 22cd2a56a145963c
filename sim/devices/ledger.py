"""The ledger of a run: its messages, connections and faults, which `checks.py` examines. Times are virtual seconds."""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict
from dataclasses import dataclass, field
from math import inf
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterator

__all__ = ["Ledger", "Message", "Receipt", "Trouble", "Visit"]


@dataclass(slots=True, eq=False)
class Visit:
    """A connection of a client that a device has accepted."""

    client: str
    device: str
    dialled_s: float
    accepted_s: float
    has_session: bool
    will: bytes
    release: str
    """The release that the device ran."""
    ended_s: float = inf
    goodbye_s: float = inf
    """When the device read the client's DISCONNECT."""


@dataclass(slots=True, eq=False)
class Message:
    """A message that a client has published."""

    name: str
    """The start of its payload, such as `p1:17`."""
    topic: str
    payload: bytes
    qos: int
    made_s: float
    visits: list[Visit] = field(default_factory=list)
    """The connections on which it was sent."""
    reads_s: list[float] = field(default_factory=list)
    """When devices read it. A paused device reads its copy long after another has acknowledged the message."""
    acknowledged_s: float = inf
    arrived_s: dict[str, float] = field(default_factory=dict)
    """By device: when its mesh first delivered the message."""


@dataclass(slots=True, eq=False)
class Receipt:
    """A message that a client has passed to its program."""

    visit: Visit
    at_s: float
    qos: int
    acknowledged_s: float = inf
    """When the device read the acknowledgement."""


class Trouble(NamedTuple):
    """A fault, while it lasted."""

    kind: str
    machines: tuple[str, ...]
    from_s: float
    to_s: float


class Ledger:
    """The records of one run."""

    def __init__(self) -> None:
        self.now = asyncio.get_running_loop().time
        self.messages: dict[str, Message] = {}
        self.visits: dict[str, list[Visit]] = defaultdict(list)
        """By client."""
        self.subscribed_s: dict[str, dict[str, float]] = defaultdict(dict)
        """By client and filter: when the first SUBACK came."""
        self.receipts: dict[str, dict[str, list[Receipt]]] = defaultdict(dict)
        """By client and name of the message."""
        self.values: dict[str, dict[str, bytes]] = defaultdict(dict)
        """By client and topic: the last payload that it got on a topic of retained values."""
        self.wills: dict[bytes, float] = {}
        """By payload: when a device first delivered the will."""
        self.troubles: list[Trouble] = []
        """The faults that have ended."""
        self.has_had_faults = False
        self.exceptions: list[tuple[float, str, str]] = []
        """Time, machine and description."""
        self.story: list[tuple[float, str, str]] = []
        """Time, client and text. The client is empty for what concerns all."""
        self.counts: Counter[str] = Counter()

    def tell(self, text: str, client: str = "") -> None:
        """Add a line to the story."""
        self.story.append((self.now(), client, text))

    def during(self, from_s: float, to_s: float) -> Iterator[Trouble]:
        """Yield the faults that overlap a period."""
        return (each for each in self.troubles if each.from_s <= to_s and each.to_s >= from_s)
