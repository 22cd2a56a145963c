"""What devices send each other about sessions that move. Fields may be added at the ends, with defaults."""

from __future__ import annotations

from enum import IntEnum
from typing import Annotated, Final, TypeAlias

import msgspec
from msgspec import Meta, Struct

from flockmq_broker.mqtt.client_packets import NEVER_S
from flockmq_broker.server.migration.checkpoints import Vector  # noqa: TC001 - msgspec reads it
from flockmq_broker.storage.delivery_log.entry import Entry  # noqa: TC001 - msgspec reads it

Number: TypeAlias = Annotated[int, Meta(ge=0, lt=1 << 62)]
Seconds: TypeAlias = Annotated[int, Meta(ge=0, le=NEVER_S)]
PacketId: TypeAlias = Annotated[int, Meta(ge=1, le=65_535)]
Device: TypeAlias = Annotated[str, Meta(max_length=32)]
Filters: TypeAlias = dict[str, Annotated[int, Meta(ge=0, lt=1 << 36)]]
"""With their options, as sessions store them."""
Versions: TypeAlias = dict[str, tuple[int, int, str, bool]]
"""Retained values by topic: rank, clock, origin, and whether it is no deletion."""
Unsure: TypeAlias = dict[str, tuple[int, bool]]
"""The same with the clock and the last field only."""

NUMBER_MAX: Final = (1 << 62) - 1


class Has(IntEnum):
    """What a device has of a session."""

    NOTHING = 0
    SESSION = 1
    COPY = 2
    END = 3


class Row(Struct, array_like=True, frozen=True):
    """One session in a device's list."""

    key: Number
    """The hash of its name and of its client's roles."""
    line: Number
    """Chosen at random when it began. Clients with the same name on two devices have two lines."""
    epoch: Number
    """Rises with each move. Within a line the highest one counts."""
    has: Has
    holder: Device = ""
    """Of a copy."""


class Notice(Struct):
    """A device's list, or how it has changed; JSON for all devices."""

    sessions: list[Row]
    keeper: Device = ""
    """The neighbour that keeps its copies."""
    whole: bool = False
    """Whether a full list begins, which replaces the last one."""
    asks: bool = False
    """Whether the others are to send their full lists."""


class Standing(Struct, array_like=True):
    """How a session stands with its client."""

    visit: Number
    """Changes with each connection."""
    expiry_s: Seconds
    left_s: Seconds | None
    """Until it expires; None while the client is connected."""
    packet_id: PacketId
    """The oldest one that is in use, or else the next."""


class Progress(Struct, array_like=True):
    """One session in a report."""

    name: str
    key: Number
    line: Number
    version: Number
    """The hash of its filters."""
    standing: Standing
    wants_exact: bool
    vector: Number
    """The place of a vector in the report, up to which its client has acknowledged everything."""


class Verdict(IntEnum):
    """What a keeper answers about one session."""

    DONE = 0
    """Nothing waits in the copy."""
    WAITING = 1
    MISSING = 2
    """It has no good copy, and fetches one."""
    NO_ROOM = 3


class Report(Struct, array_like=True, tag=1):
    """From a holder to its keeper, which answers with a `Verdict` for each session."""

    sessions: list[Progress]
    vectors: list[Vector]
    """Each has only the streams that have moved on since the last report about its sessions."""


class Ask(Struct, array_like=True, tag=2):
    """Asks whether a device can lend a session or its copy. The answer is a bool.

    With line 0 it asks whether the device would keep copies.
    """

    line: Number


class Open(Struct, array_like=True, tag=3):
    """Begins a fetch. The answer is `Opened`, or nil if the session is not there or another client uses it."""

    name: str
    key: Number
    line: Number
    address: str | None
    """Of the client that moves; None for a copy."""


class Opened(Struct, array_like=True):
    """From this vector on, the source notes which messages the session gets."""

    loan: Number
    filters: Filters
    vector: Vector


class Cut(Struct, array_like=True, tag=4):
    """From this vector on, the asking device collects messages itself. The answer is `Frozen`."""

    loan: Number
    vector: Vector
    compared: Versions = {}
    """The values for the session that it has lately got by comparing maps."""


class State(Struct, array_like=True):
    """A session without its filters and messages."""

    epoch: Number
    standing: Standing
    is_exact: bool
    """Whether packet ids and messages in flight are as its client knows them."""
    released: list[PacketId]
    """Of messages at QoS 2 for which only PUBCOMP is missing."""
    incoming: list[PacketId]
    """Of the client's messages at QoS 2 that it has not released."""
    is_whole: bool = True
    """False if messages may be missing, and nobody knows how many."""
    lost: Number = 0
    """Messages that were lost on the way from its holder."""
    unsure: Unsure = {}
    """Retained values that came by comparing maps, and that its client may not have."""
    ahead_ms: Number = 0
    """See `Name`; only for a client that moves."""
    lost_ms: tuple[Number, Number] = (0, 0)
    """The wall times from and to which a copy has lost messages; zeros: unknown."""


class Frozen(Struct, array_like=True):
    """The source has passed that vector, and lends all that waited then."""

    state: State
    vector: Vector
    seen: bytes
    """The hashes of the messages since `Opened`, 8 bytes each."""
    values: dict[str, tuple[int, str]]
    """By topic: clock and origin of the last retained one among them."""


class Read(Struct, array_like=True, tag=5):
    """Asks for the next `Page`."""

    loan: Number


class Page(Struct, array_like=True):
    """Waiting messages in order. One without an origin is as its session had queued it; its clock is its packet id."""

    entries: list[Entry]
    is_last: bool
    lost: Number = 0
    withheld: Number = 0
    """Messages that must not leave their device."""


class Offer(Struct, array_like=True, tag=6):
    """The filters of a session that has given way to another one of its line. The answer is nil."""

    name: str
    key: Number
    line: Number
    filters: Filters
    since_ms: Number
    """Wall time since which they may differ."""


Request: TypeAlias = Report | Ask | Open | Cut | Read | Offer


class Envelope(Struct, array_like=True):
    """A request or an answer; MessagePack for one device."""

    is_answer: bool
    content: msgspec.Raw
    problem: str = ""
    """Why there is no answer."""
