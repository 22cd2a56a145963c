"""The options of `Mesh.publish`, grouped by who decides them. msgspec's structs are the quickest to construct."""

from typing import Final

import msgspec


class Policy(msgspec.Struct, frozen=True, gc=False):
    """How a message travels. The topic's class decides this (`topics/contract.py`)."""

    qos: int = 0
    """0 is best-effort, 1 and 2 are reliable. Unicast uses at least 1."""
    retained: bool = False
    priority: int = 2
    """0 control, 1 urgent, 2 normal, 3 telemetry, 4 bulk."""
    lifetime_ms: int = 0
    """0 if the message does not expire. It also decides on overtaking: see `is_timely_lifetime`."""
    rank: int = 0
    """Compared before the clock when retained values are ordered. A deletion inherits the old rank."""
    local: bool = False
    """Whether the message stays on this device."""
    to: str = ""
    """The destination of a unicast message, which needs a lifetime and may end as `UndeliveredMessage`."""
    floods: bool = True
    """Whether an urgent message that expires takes every link, rather than the tree."""


class Source(msgspec.Struct, frozen=True, gc=False):
    """What the client, program or bridge that a message comes from has added to it."""

    properties: bytes = b""
    """The MQTT 5 properties, at most PROPERTIES_BYTES_MAX."""
    via: int = 0
    """The mark of the bridge that the message came through, below 2**28; 0 for none."""
    will: int = 0
    """The number of a client's will, below 2**63; 0 if the message is not a will."""
    published_ns: int = 0
    """When the lifetime began, if that was before the call; otherwise 0."""


class Hints(msgspec.Struct, frozen=True, gc=False):
    """What the built-in agent knows about its own messages, such as the results of operations."""

    is_update: bool = False
    """Whether an urgent message that takes the tree is still sent at once, rather than batched."""
    may_shed: bool = False
    """Whether a lagging device may drop such an update, if another on its topic follows in this turn."""
    may_sync_later: bool = False
    """Whether nobody waits for the acknowledgement of a reliable message."""
    written_ms: int = 0
    """The earlier time with which to stamp a small retained value (`clocks/backdating.py`), or 0."""


PLAIN: Final = Policy()
NO_SOURCE: Final = Source()
NO_HINTS: Final = Hints()
