"""What a device answers about one topic."""

from __future__ import annotations

from enum import StrEnum

import msgspec

__all__ = ["Answer", "Last", "Reason", "Why"]


class Why(StrEnum):
    """Why somebody does not get a message."""

    NEAR = "near"
    """A client's filter nearly matches the topic."""
    AWAY = "away"
    EXPIRED = "expired"
    FULL = "full"
    """A queue, the table of retained values, or the disk."""
    SLOW = "slow"
    """A client was disconnected since it read too slowly, or a neighbour is far behind."""
    SAME_ID = "same-id"
    """Several clients have one client id, so only one of them is connected."""
    NO_LOCAL = "no-local"
    """A client gets nothing of what it publishes."""
    TOO_LONG = "too-long"
    """The last message is longer than a client accepts."""
    SHARED = "shared"
    """Each message goes to one member of a shared subscription."""
    RIGHTS = "rights"
    SITE = "site"
    STAYS = "stays"
    """The topic does not leave the device, or only for another one."""
    OLDER = "older"
    """The last message is older than the retained value."""
    NOT_RETAINED = "not-retained"
    BRIDGE = "bridge"
    ELSEWHERE = "elsewhere"
    """A device makes readings only of what its own clients publish."""


class Reason(msgspec.Struct, omit_defaults=True, frozen=True):
    """One reason."""

    why: str
    """One of `Why`, or a later release's."""
    text: str
    client: str = ""
    """The client that it is about; empty: all."""


class Last(msgspec.Struct, frozen=True):
    """The last message on the topic that has arrived."""

    origin: str
    """The device through which it was published."""
    at_ms: int
    """When it was published, by that device's clock."""
    qos: int
    retained: bool


class Answer(msgspec.Struct, frozen=True):
    """What one device does with messages on a topic."""

    device: str
    gets: list[str]
    """The clients that get a message now, and the brokers behind bridges."""
    reasons: list[Reason]
    links: list[str]
    """The neighbours to which it is linked."""
    not_linked: dict[str, str]
    """Why there is no link, by neighbour."""
    last: Last | None = None
    took_ms: float = 0
    """How long the device needed for this answer."""
