"""Reads what a pose states besides its place: a velocity, a claim and fields of its own. This module does no I/O.

A mistake in these never rejects the pose, since the robot's place is still known. The status reports it.
"""

from __future__ import annotations

import re
from itertools import islice
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from flockmq_agent.contract.payloads.floor import (
    POSE_FIELD_CHARACTERS_MAX,
    POSE_FIELDS_MAX,
    SPEED_MPS_MAX,
)
from flockmq_agent.contract.position_keys import (
    MEANING_KEYS,
    PlacementError,
    read_number,
    read_text,
)
from flockmq_agent.contract.typed_names import NAME_WORDS, read_name
from flockmq_agent.world.views.aggregates import number_in

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from flockmq_agent.contract.payloads.floor import Point

PLACE_KEYS: Final = frozenset(
    {"x_m", "y_m", "lat", "lon", "heading_rad", "heading_deg", "compass_deg"}
)
_NOT_PASSED_ON: Final = PLACE_KEYS | MEANING_KEYS | {"claim", "id", "seq", "stamp", "time", "ts"}
"""Counters and times differ in each pose, so a standing robot could leave out no report."""
ARRAY_MAX: Final = 8
"""The longest array whose numbers are passed on. A covariance matrix has 9 or 36."""
_LIKE_VELOCITY: Final = re.compile(
    r"(lin(ear)?|ground|forward|current|[xy])?(v|vel|velocity|speed|spd|twist)(lin(ear)?)?"
    r"([xyne]|north|east)?([cmk]?m(p?[sh]|pers)|kph|kn|knots)?|linear[xy]?|[xy]dot|sog"
)
"""Matches a key in lower case and without punctuation."""
_LIKE_CLAIM: Final = re.compile(r"(my|current)?(claim(s|ed|ing)?|cliam)(id|object|target)?")
_PUNCTUATION: Final = re.compile(r"[\W_]")
STATE_VELOCITY: Final = "give vx_mps and vy_mps along the map's axes, or speed_mps, in m/s"


class Mistake(NamedTuple):
    """What is wrong with a statement, and the remedy."""

    what: str
    why: str
    remedy: str


def read_velocity(fields: Mapping[str, Any]) -> tuple[Point | float | None, Mistake | None]:
    """Return the velocity along the map's axes or the speed that a pose states, if any, and what is wrong with it."""
    try:
        return _stated_velocity(fields), None
    except PlacementError as error:
        return None, Mistake("the velocity in its pose is ignored", str(error), STATE_VELOCITY)


def _stated_velocity(fields: Mapping[str, Any]) -> Point | float | None:
    vx, vy = _speed(fields, "vx_mps"), _speed(fields, "vy_mps")
    if vx is not None and vy is not None:
        return vx, vy
    if (speed := _speed(fields, "speed_mps")) is not None:
        return speed
    if vx is not None or vy is not None:
        raise PlacementError("it has only one of vx_mps and vy_mps")
    for key, value in fields.items():
        if value is not None and _LIKE_VELOCITY.fullmatch(_PUNCTUATION.sub("", key[:64]).lower()):
            raise PlacementError(
                f"{key:.40} is not a known key, so the velocity is estimated from the positions"
            )
    return None


def _speed(fields: Mapping[str, Any], key: str) -> float | None:
    speed = read_number(fields, key)
    if speed is not None and abs(speed) > SPEED_MPS_MAX:
        raise PlacementError(f"{key} is {speed:g}, which is more than {SPEED_MPS_MAX:g} m/s")
    return speed


def read_claim(fields: Mapping[str, Any]) -> tuple[str, Mistake | None]:
    """Return the name of the object that a pose claims, which is empty for none, and what is wrong with it."""
    if "claim" not in fields:
        for key, value in fields.items():
            is_like = _LIKE_CLAIM.fullmatch(_PUNCTUATION.sub("", key[:64]).lower())
            if is_like and not isinstance(value, bool):
                why = f"{key:.40} is not a known key"
                return "", Mistake("the claim in its pose is ignored", why, "rename it to claim")
    try:
        text = read_text(fields, "claim")
    except PlacementError:
        text = None
    if text is not None and (read_name(text) or not text):
        return read_name(text), None
    return "", Mistake(
        "the claim in its pose is ignored",
        f"claim is {fields['claim']!r:.40}",
        f"give null, or the id of one object: {NAME_WORDS}",
    )


def own_fields(fields: Mapping[str, Any]) -> dict[str, float]:
    """Return the numbers of a pose that are the program's own, by their dotted paths; the least nested first."""
    own = [(key, value) for key, value in fields.items() if key not in _NOT_PASSED_ON]
    return dict(islice(_numbers(own), POSE_FIELDS_MAX))


def _numbers(level: list[tuple[str, Any]]) -> Iterator[tuple[str, float]]:
    while level:
        inner: list[tuple[str, Any]] = []
        for path, value in level:
            if len(path) > POSE_FIELD_CHARACTERS_MAX:
                continue
            if isinstance(value, dict):
                inner += [(f"{path}.{key}", part) for key, part in value.items()]
            elif isinstance(value, list) and len(value) <= ARRAY_MAX:
                inner += [(f"{path}.{index}", part) for index, part in enumerate(value)]
            elif (number := number_in(value)) is not None:
                yield path, number
        level = inner
