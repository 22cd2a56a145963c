"""Wire format of the notices about shared subscriptions, which are identified by hashes of their names."""

from typing import Annotated, Final

import msgspec

from flockmq_broker.server.clients.shared_subscriptions.members import MemberHistory

REFUSERS_MAX: Final = 512
"""Maximum members in a `Refusal`, which then takes 11 KB and fits into a notice beside the largest message."""

MessageIds = dict[str, dict[str, list[int]]]
"""The hybrid clocks of messages, by subscription and origin."""

DeviceMembers = tuple[int, MemberHistory]
"""The hybrid clock from which a device holds a subscription's messages, and the history of its member count."""


class MovedMessage(msgspec.Struct, array_like=True):
    """A message that one device hands over or replicates to others, in the form of `SharedMessage.stored`."""

    share: str
    flags: Annotated[int, msgspec.Meta(ge=0)]
    topic_field: bytes
    content: bytes
    left_ms: Annotated[int, msgspec.Meta(ge=0, le=1000 << 32)] = 0
    """Milliseconds until the message expires; 0 if it does not."""


class Refusal(msgspec.Struct, array_like=True):
    """A device's report about messages that none of its connected members may read."""

    refusers: Annotated[frozenset[int], msgspec.Meta(max_length=REFUSERS_MAX)]
    """The hashes of the session names of the persistent members, on any device, that may not read the messages."""
    keeps: bool
    """Whether the sender has an absent member that is not among the `refusers`."""
    was_accepted: bool
    """Whether the messages have waited for a member or were sent to one, so that dropping them is a loss."""


class SharedSubscriptionNotice(msgspec.Struct, omit_defaults=True):
    """A notice that one device broadcasts to all others."""

    asks: bool = False
    """Whether the other devices are requested to announce their members at once."""
    members: dict[str, DeviceMembers] | None = None
    """The sender's members, by subscription."""
    clock: int = 0
    """The hybrid clock of the claims in `taken`, of which the later one wins; or the clock of `among`."""
    among: list[str] | None = None
    """The sender's division from `clock` on: the devices among which its messages are distributed. Empty means all."""
    taken: MessageIds = {}
    done: MessageIds = {}
    moved: list[MovedMessage] = []
    given: dict[str, MessageIds] = {}
    """By device: the `moved` messages that it is to hand out. If the notice also has `taken`, `moved` are replicas for
    devices that joined later, and the messages not listed here stay with the sender."""
    refusal: Refusal | None = None
    """The report about the messages that are `given` to `ANYBODY`."""
