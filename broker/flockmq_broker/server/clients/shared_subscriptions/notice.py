"""The notices that devices send each other about shared subscriptions, which they identify by hashes of their names."""

from typing import Annotated

import msgspec

from flockmq_broker.server.clients.shared_subscriptions.members import Steps

__all__ = ["DeviceMembers", "MessageIds", "MessageSource", "MovedMessage", "ShareNotice"]

MessageSource = tuple[str, int, bool]
"""Where a message comes from: its origin, its hybrid clock, and whether it was repaired and so may be late."""

MessageIds = dict[str, dict[str, list[int]]]
"""By subscription and origin: the clocks of messages."""

DeviceMembers = tuple[int, Steps]
"""From which hybrid clock a device holds the messages of a subscription, and its connected members."""


class MovedMessage(msgspec.Struct, array_like=True):
    """A message from a device that has no member any more, as `SharedMessage.stored` describes it."""

    share: str
    flags: Annotated[int, msgspec.Meta(ge=0)]
    topic_field: bytes
    content: bytes
    left_ms: Annotated[int, msgspec.Meta(ge=0, le=1000 << 32)] = 0
    """Until it expires; 0 if it does not, and always from release 0.2.0."""


class ShareNotice(msgspec.Struct, omit_defaults=True):
    """A notice of one device to all others."""

    asks: bool = False
    """Whether the others are to announce their members at once."""
    members: dict[str, DeviceMembers] | None = None
    """By subscription with members on this device."""
    clock: int = 0
    """The hybrid clock of `taken`: if two devices have a message, the later notice counts. Or that of `among`."""
    among: list[str] | None = None
    """Among which devices the sender's messages are divided from `clock` on; empty: all. None up to release 0.3.0."""
    taken: MessageIds = {}
    done: MessageIds = {}
    moved: list[MovedMessage] = []
    given: dict[str, MessageIds] = {}
    """By device: which of the `moved` messages it is to hand out. With `taken`, they are copies for devices that came
    later, and the others stay with the sender."""
