"""The operations that an agent sends to its device: their topics, payloads and limits.

An operation is a message on `local/flockmq/{kind}/{name}/{verb}`. `read_operation` parses one, and refuses anything
ambiguous with a sentence that shows the right form. The methods of `Device` and `Fleet` write the same messages, so
there is one set of rules. This module does no I/O.
"""

from __future__ import annotations

import re
from codecs import BOM_UTF8
from typing import TYPE_CHECKING, Annotated, Final, NamedTuple, TypeAlias, TypeVar

import msgspec
from msgspec import Meta

from flockmq_agent.contract.errors import OperationRefused
from flockmq_agent.contract.limits import (
    AGENT_TIMEOUT_S,
    AGENT_TIMEOUT_S_MAX,
    AMOUNT_MAX,
    COUNT_MAX,
    ELEMENT_CHARACTERS_MAX,
    OBSTACLE_TTL_S,
)
from flockmq_agent.contract.payloads.floor import OWN_FRAME, Coordinate, Kind
from flockmq_agent.contract.text.printable import one_line
from flockmq_broker.api.runtime import write_json
from flockmq_broker.api.topics import TTL_MS_MAX, is_id

if TYPE_CHECKING:
    from collections.abc import Callable

__all__ = [
    "AddToCount",
    "AddToSet",
    "AgentGoodbye",
    "AgentHeartbeat",
    "CorrectCount",
    "Operation",
    "OperationMessage",
    "RemoveFromSet",
    "RemoveObstacle",
    "ReportObstacle",
    "message_for",
    "read_operation",
]

T = TypeVar("T")

PREFIX: Final = "local/flockmq/"
OPERATION_BYTES_MAX: Final = 1_024
"""Maximum payload of an operation. The longest element takes 770 bytes as JSON with escapes."""


class ReportObstacle(NamedTuple):
    """An obstacle has appeared, has moved, or is still there."""

    name: str
    kind: str
    x_m: float
    y_m: float
    frame: str
    """Empty for the frame of the device's `[floor]`."""
    ttl_ms: int


class RemoveObstacle(NamedTuple):
    """An obstacle is gone."""

    name: str


class AddToCount(NamedTuple):
    """Adds an amount to a counter, or subtracts it if it is negative."""

    name: str
    amount: int
    id: str = ""
    """The idempotency key by which the device recognises a repetition; may be empty."""


class CorrectCount(NamedTuple):
    """Adds whatever gives a counter this total."""

    name: str
    total: int


class AddToSet(NamedTuple):
    """Adds an element to a set."""

    name: str
    element: str


class RemoveFromSet(NamedTuple):
    """Removes an element from a set, as far as the device has seen its additions."""

    name: str
    element: str


class AgentHeartbeat(NamedTuple):
    """An agent is alive, and counts as lost after `timeout_s` without another heartbeat."""

    name: str
    timeout_s: float


class AgentGoodbye(NamedTuple):
    """An agent ends on purpose."""

    name: str


Operation: TypeAlias = (
    ReportObstacle
    | RemoveObstacle
    | AddToCount
    | CorrectCount
    | AddToSet
    | RemoveFromSet
    | AgentHeartbeat
    | AgentGoodbye
)


class OperationMessage(NamedTuple):
    """An operation as an MQTT client would publish it."""

    topic: str
    payload: bytes


class _Report(msgspec.Struct, forbid_unknown_fields=True):
    kind: Kind
    x: Coordinate | None = None
    y: Coordinate | None = None
    x_m: Coordinate | None = None
    y_m: Coordinate | None = None
    frame: Annotated[str, Meta(max_length=32)] = ""
    ttl_s: Annotated[float, Meta(ge=0.001, le=TTL_MS_MAX // 1000)] = OBSTACLE_TTL_S


class _Addition(msgspec.Struct, forbid_unknown_fields=True):
    amount: float
    id: Annotated[str, Meta(max_length=64)] | int = ""


def _json(text: str, kind: type[T]) -> T:
    try:
        return msgspec.json.decode(text, type=kind)
    except (msgspec.MsgspecError, RecursionError) as error:
        raise ValueError(one_line(error)) from None


def _number(text: str) -> float | None:
    from flockmq_agent.contract.text.written_values import TableNotation  # noqa: PLC0415 - few devices need it

    return TableNotation(is_local=True).number(text)


def _whole(number: float | None, least: int, most: int) -> int:
    if number is None or not least <= number <= most or number != int(number):
        raise ValueError(f"it is not a whole number from {least} to {most}")
    return int(number)


def _read_report(name: str, text: str) -> ReportObstacle:
    report = _json(text, _Report)
    xs, ys = {report.x, report.x_m} - {None}, {report.y, report.y_m} - {None}
    if len(xs) != 1 or len(ys) != 1:
        raise ValueError("it needs one x and one y, in metres")
    if report.frame == OWN_FRAME:
        raise ValueError("its position must be on the map; only a scan may be relative")
    (x_m,), (y_m,) = xs, ys
    assert x_m is not None
    assert y_m is not None
    return ReportObstacle(name, report.kind, x_m, y_m, report.frame, round(report.ttl_s * 1000))


def _read_addition(name: str, text: str) -> AddToCount:
    if not text.startswith("{"):
        return AddToCount(name, _whole(_number(text), -AMOUNT_MAX, AMOUNT_MAX))
    addition = _json(text, _Addition)
    return AddToCount(name, _whole(addition.amount, -AMOUNT_MAX, AMOUNT_MAX), str(addition.id))


def _element(text: str) -> str:
    """Return the element in a payload: plain text, or a JSON string, in which any text can be written."""
    element = _json(text, str) if text.startswith(('"', "{", "[")) else text
    if not 0 < len(element) <= ELEMENT_CHARACTERS_MAX:
        raise ValueError(f"an element has 1 to {ELEMENT_CHARACTERS_MAX} characters")
    if re.search(r"[\x00-\x1f\x7f]", element):
        raise ValueError("an element is one line, without control characters")
    return element


def _read_heartbeat(name: str, text: str) -> AgentHeartbeat:
    timeout_s = _number(text) if text else AGENT_TIMEOUT_S
    if timeout_s is None or not 1 <= timeout_s <= AGENT_TIMEOUT_S_MAX:
        raise ValueError(f"it is not a time-out from 1 to {AGENT_TIMEOUT_S_MAX} seconds")
    return AgentHeartbeat(name, timeout_s)


def _without_payload(operation: T, text: str) -> T:
    if text not in {"", "null", "{}"}:
        raise ValueError("it takes no payload")
    return operation


class _Form(NamedTuple):
    read: Callable[[str, str], Operation]
    """Given the name and the payload's text. Raises ValueError with the reason."""
    example: str


_ELEMENT: Final = "one element as text, such as dig"
_FORMS: Final = {
    ("obstacle", "report"): _Form(
        _read_report, '{"kind": "rock", "x": 3, "y": 1}, optionally with "ttl_s" and "frame",'
    ),
    ("obstacle", "remove"): _Form(
        lambda name, text: _without_payload(RemoveObstacle(name), text), "an empty message"
    ),
    ("count", "add"): _Form(
        _read_addition, 'a number such as 1 or -3, or {"amount": 1, "id": "rock-17"},'
    ),
    ("count", "set"): _Form(
        lambda name, text: CorrectCount(name, _whole(_number(text), 0, COUNT_MAX)),
        "a number such as 12",
    ),
    ("set", "add"): _Form(lambda name, text: AddToSet(name, _element(text)), _ELEMENT),
    ("set", "remove"): _Form(lambda name, text: RemoveFromSet(name, _element(text)), _ELEMENT),
    ("agent", "heartbeat"): _Form(
        _read_heartbeat, "an empty message, or the time-out in seconds such as 30,"
    ),
    ("agent", "goodbye"): _Form(
        lambda name, text: _without_payload(AgentGoodbye(name), text), "an empty message"
    ),
}
"""By the kind and the verb in the topic."""


def read_operation(topic: str, payload: bytes) -> Operation:
    """Parse the message of an operation.

    Raises:
        OperationRefused: The topic or the payload is wrong.
    """
    kind, _, rest = topic.removeprefix(PREFIX).partition("/")
    name, _, verb = rest.rpartition("/")
    form = _FORMS.get((kind, verb))
    if form is None:
        alike = [each for each in _FORMS if kind.startswith(each[0])] or _FORMS
        topics = " or ".join(f"{PREFIX}{each}/NAME/{word}" for each, word in alike)
        raise OperationRefused(f"{one_line(topic):.100} is no operation", f"publish on {topics}")
    if not is_id(name):
        raise OperationRefused(
            f"{name!r:.60} is no name",
            f"publish on {PREFIX}{kind}/NAME/{verb}, where NAME has 1 to 32 characters of a-z, 0-9 and -",
        )
    try:
        if len(payload) > OPERATION_BYTES_MAX:
            raise ValueError(f"it has more than {OPERATION_BYTES_MAX} bytes")  # noqa: TRY301 - one message for all reasons
        return form.read(name, payload.removeprefix(BOM_UTF8).decode().strip())
    except ValueError as error:
        reason = "it is not UTF-8" if isinstance(error, UnicodeError) else error
        shown = payload[:60].decode(errors="replace")
        raise OperationRefused(
            f"{shown!r} is refused: {reason!s:.160}", f"publish {form.example} on {topic}"
        ) from None


def message_for(kind: str, name: str, verb: str, value: object = None) -> OperationMessage:
    """Return the message of an operation whose payload is a JSON value, or empty for None.

    Raises:
        OperationRefused: The value cannot be written as JSON, or the operation is invalid.
    """
    topic = f"{PREFIX}{kind}/{name}/{verb}"
    try:
        payload = b"" if value is None else write_json(value).encode()
    except (TypeError, ValueError) as error:
        raise OperationRefused(
            f"{value!r:.100} is refused: {one_line(error)}", "pass texts and finite numbers"
        ) from None
    read_operation(topic, payload)
    return OperationMessage(topic, payload)
