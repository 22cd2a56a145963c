"""Publish authorisation: who may publish on which topic, by the contract's `writer` column and `rights.py`.

`client_may_publish` decides what a client may publish through a device, whether over MQTT or HTTP, as a will, or
through a bridge. It is checked where a message enters. `origin_may_publish` decides what a device may publish as the
origin of a bundle: messages on its own topics, reports that another device is lost, and calls in its own name. Every
receiver checks this, since the origin may be compromised.

Only devices can be origins, because no other certificate produces a valid tag. Operators publish through the device
that they are connected to, so the origin proves nothing about topics below `model/`, `setting/` and `device-setting/`.
These messages carry an operator's signature instead (`signing/model_trust.py`). Certificates, revocation lists and
fleet-key notices are signed by the fleet's authority.

Callers must have verified the client's identity (by TLS) or the bundle's origin (by its tag). Nothing here raises: an
unreadable payload grants no additional permission.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Final, Literal

import msgspec

from flockmq_broker.mesh.limits import CACHED_CHARACTERS_MAX, INCARNATION_KNOWN_MAX
from flockmq_broker.mesh.wire.tags import CONTROL_LANES, Authorisation
from flockmq_broker.mesh.wire.topic_cache import CACHED_TOPICS_MAX
from flockmq_broker.security.acl.rights import Right, may
from flockmq_broker.topics.clients_topic import CLIENTS_TOPIC
from flockmq_broker.topics.contract import (
    REFUTATION_BITS,
    TABLE,
    Priority,
    Writer,
    classify,
    parse,
    status_rank,
)
from flockmq_broker.topics.device_records import has_records, is_record
from flockmq_broker.topics.device_topics import (
    OPERATION_SERVICE,
    RELEASE_SERVICE,
    is_answer_topic,
    is_typed_reading,
    robot_to_release,
)

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.mesh.wire.bundle import Message
    from flockmq_broker.mesh.wire.tags import Authenticator
    from flockmq_broker.security.identity.member import Identity

OWN_SERVICES: Final = frozenset(
    {
        "elsewhere",
        "elsewhere-readings",
        "flockmq-agreement",
        "flockmq-readings",
        "kept-readings",
        "live-view",
        OPERATION_SERVICE,
        RELEASE_SERVICE,
    }
)
"""Services that only devices may call, not their programs. Gateways use them to forward messages from remote sites
(`elsewhere`) and to fetch readings, the page to fetch the frames of cameras, and any device to release a robot, to
repair readings, to compare worlds and to send an operation."""
_NONE: Final[frozenset[str]] = frozenset()
_RIGHTS: Final = {
    Writer.DEVICE: Right.OWN,
    Writer.FROM: Right.CALLS,
    Writer.OPERATOR: Right.SIGNED,
    Writer.ON_DEVICE: Right.LOCAL,
    Writer.ANY_DEVICE: Right.ALERTS,
    Writer.ANYBODY: Right.OTHER,
    Writer.RECORD: Right.OTHER,
}
"""The right that a client needs, by writer of the topic class. Classes of other writers are reserved for devices."""


def right_for(topic: str, device: str) -> Right | None:
    """Return the right that a client of a device needs to publish on a valid topic; None if no client may."""
    if topic == CLIENTS_TOPIC or topic[:1] == "$" or is_answer_topic(topic):
        return None
    if robot_to_release(topic):
        return Right.OPERATE
    if is_typed_reading(topic, device):
        return Right.OWN
    writer = classify(topic).writer
    if writer is Writer.DEVICE and parse(topic)["device"] != device:
        return None
    if writer is Writer.FROM:
        names = parse(topic)
        if names["from"] != device or names.get("service") in OWN_SERVICES:
            return None
    return _RIGHTS.get(writer)


def classes_for(*rights: Right) -> list[str]:
    """Return the topic classes on which a client needs one of these rights to publish."""
    return [row.name for row in TABLE if _RIGHTS.get(row.writer) in rights]


def client_may_publish(topic: str, device: str, client: Identity | None, *, secured: bool) -> bool:
    """Return whether a client may publish on a topic through a device.

    Args:
        topic: A valid topic name.
        device: The device that the client is connected to.
        client: The identity in the client's certificate; None: a program on the device itself.
        secured: Whether the device belongs to a fleet with identities. In other fleets, programs on a device have an
            operator's rights.
    """
    needed = right_for(topic, device)
    return needed is not None and may(client, needed, device, secured=secured)


def origin_may_publish(origin: str, topic: str, payload: bytes, rank: int) -> bool:
    """Return whether a device may be the origin of a message of this rank."""
    return (
        _may_always_publish(origin, topic)
        or _reports_lost(origin, topic, payload, rank)
        or _deletes_link(topic, payload, rank)
        or (has_records(topic) and not rank and not is_record(topic, payload))
    )


def is_control_topic(topic: str) -> bool:
    """Return whether messages on a topic need the tag of a control lane."""
    return classify(topic).priority is Priority.CONTROL


def needs_signature(topic: str) -> bool:
    """Return whether messages on a topic need an operator's signature, whichever device is their origin."""
    return classify(topic).needs_signature


def refusal_of(
    authenticator: Authenticator | None, device: str, topic: str, payload: bytes, rank: int
) -> str:
    """Return why other devices would reject a control-priority message; empty if they would accept it."""
    if authenticator is None or authenticator.may_publish(device, topic, payload, rank):
        return ""
    if needs_signature(topic):
        return f"{topic} accepts only what an operator has signed"
    return f"{device} may not publish this on {topic}; see topics.md"


def _may_always_publish(origin: str, topic: str) -> bool:
    """Return whether a device may publish on a topic regardless of the payload."""
    match classify(topic).writer:
        case Writer.DEVICE | Writer.RECORD:
            return parse(topic)["device"] == origin
        case Writer.FROM:
            return parse(topic)["from"] == origin
        case _:
            return True


class OriginPermissions:
    """Checks that the origin of each received bundle may publish the messages in it.

    This runs for every bundle, so permitted topics are cached. Refused topics are not: they are rare, since only a
    compromised device publishes them.

    Args:
        accepts: Validates (topic, payload, rank) for topics where `needs_signature` is true.
    """

    __slots__ = ("_accepts", "_allowed_topics", "_count")

    def __init__(self, accepts: Callable[[str, bytes, int], bool]) -> None:
        self._accepts = accepts
        self._allowed_topics: dict[str, set[str]] = {}
        """By origin: cached non-control topics on which the origin may publish any payload."""
        self._count = 0

    def rule(self, origin: str, lane: int, messages: list[Message]) -> Authorisation | None:
        """Split the messages of an authenticated bundle into allowed and refused; return None if all are allowed."""
        # Control bundles are not cached: they are few, and each already cost a signature check.
        if lane < CONTROL_LANES:
            unseen = {message.topic for message in messages}
        else:
            unseen = {message.topic for message in messages} - self._allowed_topics.get(
                origin, _NONE
            )
            if not unseen:
                return None
            misplaced = next(filter(is_control_topic, unseen), "")
            if misplaced:
                return Authorisation(misplaced, [], messages)
        to_check = {
            topic
            for topic in unseen
            if not _may_always_publish(origin, topic) or needs_signature(topic)
        }
        if lane >= CONTROL_LANES:
            self._remember(origin, unseen - to_check)
        if not to_check:
            return None
        allowed: list[Message] = []
        refused: list[Message] = []
        for message in messages:
            topic, payload, rank = message.topic, message.payload, message.rank
            is_allowed = topic not in to_check or self.may_publish(origin, topic, payload, rank)
            (allowed if is_allowed else refused).append(message)
        return Authorisation("", allowed, refused) if refused else None

    def may_publish(self, origin: str, topic: str, payload: bytes, rank: int) -> bool:
        """Return whether a device may be the origin of a retained or a latest value."""
        if topic in self._allowed_topics.get(origin, ()):
            return True
        if needs_signature(topic):
            return self._accepts(topic, payload, rank)
        return origin_may_publish(origin, topic, payload, rank)

    def _remember(self, origin: str, topics: set[str]) -> None:
        topics = {topic for topic in topics if len(topic) <= CACHED_CHARACTERS_MAX}
        if not topics:
            return
        if self._count + len(topics) > CACHED_TOPICS_MAX:
            self._allowed_topics.clear()
            self._count = 0
        self._allowed_topics.setdefault(origin, set()).update(topics)
        self._count += len(topics)


class _Status(msgspec.Struct):
    state: Literal["up", "down", "lost"]
    by: str
    incarnation: Annotated[int, msgspec.Meta(ge=0, le=INCARNATION_KNOWN_MAX)]
    refutation: Annotated[int, msgspec.Meta(ge=0, lt=2**REFUTATION_BITS)]


_read_status: Final = msgspec.json.Decoder(_Status).decode


def _deletes_link(topic: str, payload: bytes, rank: int) -> bool:
    """Return whether a message deletes the statistics of a link, which any device may do.

    Otherwise those of removed devices would stay for ever. A device that still exists publishes them again.
    """
    return not payload and not rank and classify(topic).name == "link"


def _reports_lost(by: str, topic: str, payload: bytes, rank: int) -> bool:
    """Return whether a message reports, in the reporter's own name and refutably, that another device is lost."""
    status = refutable_status(topic, payload, rank)
    return status is not None and status.state == "lost" and status.by == by


def refutable_status(topic: str, payload: bytes, rank: int) -> _Status | None:
    """Return the status in a message if its device can refute it; None for any other message.

    The rank must match the incarnation in the payload, and a higher incarnation must still be possible.
    """
    if classify(topic).name != "status":
        return None
    try:
        status = _read_status(payload)
    except (ValueError, RecursionError):
        return None
    return status if rank == status_rank(status.incarnation, status.refutation) else None
