"""The wire format of a device's answer to `flockmq trace`."""

from __future__ import annotations

from enum import StrEnum

import msgspec


class ReasonKind(StrEnum):
    """The kinds of reasons why a receiver does not get a message."""

    NEAR = "near"
    """A client's filter nearly matches the topic."""
    AWAY = "away"
    EXPIRED = "expired"
    FULL = "full"
    """A client has lost messages, or the table of retained values or the disk is full."""
    SLOW = "slow"
    """A client was disconnected since it read too slowly, or a neighbour is far behind."""
    SAME_ID = "same-id"
    """Several clients have one client id, so only one of them is connected."""
    NO_LOCAL = "no-local"
    """A client subscribes with No Local, and so does not get its own messages."""
    TOO_LONG = "too-long"
    """The last message is longer than a client accepts."""
    SHARED = "shared"
    """Each message goes to one member of a shared subscription."""
    RIGHTS = "rights"
    SITE = "site"
    STAYS = "stays"
    """The topic is local to the device, or is unicast to one other device."""
    OLDER = "older"
    """The last message is older than the retained value."""
    NOT_RETAINED = "not-retained"
    BRIDGE = "bridge"
    ELSEWHERE = "elsewhere"
    """The message was published at another device, but a device derives sensor readings only from its own clients."""


class TraceReason(msgspec.Struct, omit_defaults=True, frozen=True):
    """A reason why a receiver does not get a message."""

    why: str
    """A value of `ReasonKind`, or a value that a later release has added."""
    text: str
    client: str = ""
    """The affected client; empty if all are affected."""


class LastMessage(msgspec.Struct, frozen=True):
    """The last message that arrived on the topic."""

    origin: str
    """The device through which the message was published."""
    at_ms: int
    """When the message was published, by its origin's clock."""
    qos: int
    retained: bool


class TraceAnswer(msgspec.Struct, frozen=True):
    """The report of a device on how it routes a topic."""

    device: str
    gets: list[str]
    """The current receivers: clients, and foreign brokers behind bridges."""
    reasons: list[TraceReason]
    links: list[str]
    """The neighbours to which the device is linked."""
    not_linked: dict[str, str]
    """Why there is no link, by neighbour."""
    last: LastMessage | None = None
    took_ms: float = 0
    """How long the device needed for this answer."""
