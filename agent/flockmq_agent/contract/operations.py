"""What the operations of agents have in common. `world/kinds/` has the operations themselves.

An operation is a message on `local/flockmq/{kind}/{name}/{verb}`. Only an ambiguous one is refused, with a sentence
that shows the right form. A payload may have keys of the agent's own, unless they look like a misspelling of one that
has a meaning. This module does no I/O.
"""

import re
from collections.abc import Callable
from typing import Any, Final, NamedTuple, TypeVar

import msgspec
import orjson

from flockmq_agent.contract.limits import READING_LEVELS_MAX
from flockmq_agent.contract.payloads.base import is_deeper
from flockmq_agent.contract.text.printable import one_line

T = TypeVar("T")

TIME_UNIT: Final = r"(m?s|secs?|seconds?|millis|m|mins?|minutes?|h|hours?)?"
_NEAR_MISSES: Final = {
    "ttl_s": re.compile(rf"(ttl|timetolive|lifetime|expiresin){TIME_UNIT}"),
    "timeout_s": re.compile(rf"(timeout|ttl){TIME_UNIT}"),
    "shared": re.compile(r"(is)?shared?"),
}
"""By key: the other keys that probably mean it, in lower case and without punctuation."""


class OperationMessage(NamedTuple):
    """An operation as an MQTT client would publish it."""

    topic: str
    payload: bytes


class Operation(NamedTuple):
    """A parsed operation."""

    kind: str
    verb: str
    arguments: tuple[Any, ...]
    """The names in its topic, and then the value of its payload, if it takes one."""
    by: str
    """The device whose rights its sender has."""
    is_awaited: bool
    """Whether its sender waits for an acknowledgement."""


def _read_nothing(text: str) -> None:
    if text not in {"", "null", "{}"}:
        raise ValueError("it takes no payload")


class Form(NamedTuple):
    """How one operation is written. By default it has one name and no payload."""

    read: Callable[[str], object] = _read_nothing
    """Parses the payload's text. Raises ValueError with the reason."""
    example: str = "an empty message"
    """Completes the remedy "publish … on TOPIC"."""
    names: str = "NAME"
    """The levels between the kind and the verb."""


def read_typed(text: str, kind: type[T]) -> T:
    """Return JSON as a value of this type. Raises ValueError with the reason."""
    try:
        return msgspec.json.decode(text, type=kind)
    except (msgspec.MsgspecError, RecursionError) as error:
        raise ValueError(one_line(error)) from None


def read_free_form(text: str, *keys: str) -> Any:
    """Return JSON of the agent's own. Raises ValueError if an object has a near miss in place of one of the `keys`."""
    try:
        value = orjson.loads(text)
    except orjson.JSONDecodeError as error:
        raise ValueError(f"it is no JSON: {one_line(error)}") from None
    if is_deeper(value, READING_LEVELS_MAX):
        raise ValueError(f"it is nested deeper than {READING_LEVELS_MAX} levels")
    for key in keys if isinstance(value, dict) else ():
        for other in () if key in value else value:
            if _NEAR_MISSES[key].fullmatch(re.sub(r"[\W_]", "", other.lower())):
                raise ValueError(f"{other!r:.40} has no meaning, but looks like {key}")
    return value


def read_number(text: str) -> float | None:
    """Return a number as people type it; None if the text is none."""
    from flockmq_agent.contract.text.written_values import TableNotation  # noqa: PLC0415 - few devices need it

    return TableNotation(is_local=True).number(text)
