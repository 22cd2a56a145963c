"""Decides who belongs to the fleet, and which members are robots. It does no I/O.

A device is a *member* from its first status until `flockmq fleet remove` deletes that status, or marks it as removed.
Neither absence nor a revocation ends the membership, since such a robot may still be moving. A removed device that
returns publishes a new status, and so is a member again.

A member of unknown kind counts as a robot. The parts of a device use `Snapshot.members` and `Snapshot.robots`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Literal, NamedTuple

from flockmq_agent.contract.messages import PayloadInvalid, Status, decode
from flockmq_broker.api.topics import classify, parse

if TYPE_CHECKING:
    from collections.abc import Mapping

    from flockmq_agent.contract.messages import Resources


class Member(NamedTuple):
    """A device of the fleet, as its status describes it."""

    state: Literal["up", "down", "lost"] = "up"
    robot: bool | None = None
    """Whether it runs a swarm folder or has a command; None if its status does not say."""


def member_of(status: Status | None) -> Member | None:
    """Return the member that a status describes; None if there is no status, or the device has been removed."""
    if status is None or status.removed:
        return None
    return Member(status.state, status.robot)


def read_member(payload: bytes | None) -> Member | None:
    """Like `member_of`, for the retained value of a status topic. An invalid one stands for an unknown member."""
    if not payload:
        return None
    try:
        status = decode("status", payload)
    except PayloadInvalid:
        return Member()
    assert isinstance(status, Status)
    return member_of(status)


def members_in(retained: Mapping[str, bytes]) -> dict[str, Member]:
    """Return the members by name, given the retained values of one site by topic."""
    return {
        parse(topic)["device"]: member
        for topic, payload in retained.items()
        if classify(topic).name == "status" and (member := read_member(payload)) is not None
    }


def robots_among(members: Mapping[str, Member], resources: Mapping[str, Resources]) -> set[str]:
    """Return the members that count as robots, given the resources of those that have been heard."""

    def is_robot(name: str) -> bool:
        if (heard := resources.get(name)) is not None:
            return bool(heard.stop or members[name].robot)
        return members[name].robot is not False

    return set(filter(is_robot, members))
