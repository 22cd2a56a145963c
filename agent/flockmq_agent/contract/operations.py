"""The operations that an agent sends to its device: their topics, payloads and limits.

An operation is a message on `local/flockmq/{kind}/{name}/{verb}`. `read_operation` parses one, and refuses only what is
ambiguous, with a sentence that shows the right form. A payload may have keys of the agent's own, unless they look like
a misspelling of one that has a meaning. The methods of `Device` and `Fleet` write the same messages, so there is one
set of rules. This module does no I/O.
"""

from __future__ import annotations

import re
from codecs import BOM_UTF8
from typing import TYPE_CHECKING, Annotated, Any, Final, NamedTuple, TypeAlias, TypeVar

import msgspec
import orjson
from msgspec import Meta

from flockmq_agent.contract.errors import OperationRefused
from flockmq_agent.contract.geodetic import Latitude, Longitude  # noqa: TC001 - msgspec reads them
from flockmq_agent.contract.limits import (
    AGENT_TIMEOUT_S,
    AGENT_TIMEOUT_S_MAX,
    AMOUNT_MAX,
    COUNT_MAX,
    ELEMENT_CHARACTERS_MAX,
    OBSTACLE_TTL_S,
    OPERATION_BYTES_MAX,
    READING_LEVELS_MAX,
    RECORD_TTL_S_MAX,
)
from flockmq_agent.contract.payloads.base import is_deeper
from flockmq_agent.contract.payloads.floor import OWN_FRAME, Coordinate, Kind, Point
from flockmq_agent.contract.position_keys import read_frame
from flockmq_agent.contract.text.printable import one_line
from flockmq_agent.contract.typed_names import NAME_WORDS, normal_text, read_name
from flockmq_broker.api.runtime import write_json
from flockmq_broker.api.topics import TTL_MS_MAX

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

__all__ = [
    "AddToCount",
    "AddToSet",
    "AgentGoodbye",
    "AgentHeartbeat",
    "ClearTable",
    "Operation",
    "OperationMessage",
    "PutRecord",
    "RemoveFromSet",
    "RemoveObstacle",
    "RemoveRecord",
    "ReportObstacle",
    "SetCount",
    "message_for",
    "read_operation",
]

T = TypeVar("T")

PREFIX: Final = "local/flockmq/"


class ReportObstacle(NamedTuple):
    """An obstacle has appeared, has moved, or is still there."""

    name: str
    kind: str
    position: Point
    """x and y in metres; with `is_geodetic`, latitude and longitude."""
    frame: str
    """Empty for the frame of the device's `[floor]`."""
    ttl_ms: int
    is_geodetic: bool = False
    is_shared: bool = False
    """Whether the name means the same obstacle on all devices."""
    fields: Mapping[str, Any] = {}
    """The report's further fields."""


class RemoveObstacle(NamedTuple):
    """An obstacle is gone."""

    name: str


class AddToCount(NamedTuple):
    """Adds an amount to a counter, or subtracts it if it is negative."""

    name: str
    amount: int
    id: str = ""
    """The idempotency key by which the device recognises a repetition; may be empty."""


class SetCount(NamedTuple):
    """Gives a counter this total, in place of all additions that the device has seen."""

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


class PutRecord(NamedTuple):
    """Puts a record into a table, in place of the one that its key had."""

    table: str
    key: str
    record: bytes
    """JSON."""
    ttl_s: float | None = None


class RemoveRecord(NamedTuple):
    """Removes a record from a table."""

    table: str
    key: str


class ClearTable(NamedTuple):
    """Removes the records of a table that the device has seen."""

    table: str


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
    | SetCount
    | AddToSet
    | RemoveFromSet
    | PutRecord
    | RemoveRecord
    | ClearTable
    | AgentHeartbeat
    | AgentGoodbye
)


class OperationMessage(NamedTuple):
    """An operation as an MQTT client would publish it."""

    topic: str
    payload: bytes


class _Report(msgspec.Struct):
    kind: Kind
    x: Coordinate | None = None
    y: Coordinate | None = None
    x_m: Coordinate | None = None
    y_m: Coordinate | None = None
    frame: str = ""
    ttl_s: Annotated[float, Meta(ge=0.001, le=TTL_MS_MAX // 1000)] = OBSTACLE_TTL_S
    shared: bool = False


class _Geodetic(msgspec.Struct):
    lat: Latitude
    lon: Longitude


class _Addition(msgspec.Struct, forbid_unknown_fields=True):
    amount: float
    id: Annotated[str, Meta(max_length=64)] | int = ""


class _Record(msgspec.Struct):
    ttl_s: Annotated[float, Meta(ge=1, le=RECORD_TTL_S_MAX)] | None = None


class _Heartbeat(msgspec.Struct):
    timeout_s: Annotated[float, Meta(ge=1, le=AGENT_TIMEOUT_S_MAX)] = AGENT_TIMEOUT_S


_UNIT: Final = r"(m?s|secs?|seconds?|millis|m|mins?|minutes?|h|hours?)?"
_NEAR_MISSES: Final = {
    "ttl_s": re.compile(rf"(ttl|timetolive|lifetime|expiresin){_UNIT}"),
    "timeout_s": re.compile(rf"(timeout|ttl){_UNIT}"),
    "shared": re.compile(r"(is)?shared?"),
}
"""By key: the other keys that probably mean it, in lower case and without punctuation."""
_DURATION: Final = re.compile(rf"\d+([.,]\d+)? ?{_UNIT}", re.IGNORECASE)


def _json(text: str, kind: type[T]) -> T:
    try:
        return msgspec.json.decode(text, type=kind)
    except (msgspec.MsgspecError, RecursionError) as error:
        raise ValueError(one_line(error)) from None


def _free_form(text: str, *keys: str) -> Any:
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


def _number(text: str) -> float | None:
    from flockmq_agent.contract.text.written_values import TableNotation  # noqa: PLC0415 - few devices need it

    return TableNotation(is_local=True).number(text)


def _whole(text: str, number: float | None, least: int, most: int) -> int:
    is_fraction = re.fullmatch(r"[+-]?\d+[.,]\d+", text) if number is None else number % 1 > 0
    if is_fraction:  # `1.000` may be one or a thousand
        raise OperationRefused(
            f"{text!r:.60} is refused: a counter takes whole numbers, without a point or a comma",
            "count in a smaller unit, such as Wh for kWh, or publish a reading and use sum(sensor/+/NAME/FIELD)",
        )
    if number is None or not least <= number <= most:
        raise ValueError(f"it is not a whole number from {least} to {most}")
    return int(number)


def _read_report(name: str, text: str) -> ReportObstacle:
    report, given = _json(text, _Report), _free_form(text, "ttl_s", "shared")
    if given.get("state") == "gone":  # as in a raw event
        raise ValueError("a report says that the obstacle is there; to end it, use the verb remove")
    frame = read_frame(given, "sighting")
    if frame == OWN_FRAME:
        raise ValueError("its position must be on the map; only a scan may be relative")
    if len(frame) > 32:
        raise ValueError("its frame has more than 32 characters")
    xs = {each for each in (report.x, report.x_m) if each is not None}
    ys = {each for each in (report.y, report.y_m) if each is not None}
    is_geodetic = not (xs or ys) and "lat" in given
    if is_geodetic:
        place = _json(text, _Geodetic)
        xs, ys = {place.lat}, {place.lon}
    if len(xs) != 1 or len(ys) != 1:
        raise ValueError("it needs one x and one y in metres, or lat and lon")
    fields = {key: each for key, each in given.items() if key not in _Report.__struct_fields__}
    position, ttl_ms = (xs.pop(), ys.pop()), round(report.ttl_s * 1000)
    return ReportObstacle(
        name, report.kind, position, frame, ttl_ms, is_geodetic, report.shared, fields
    )


def _read_addition(name: str, text: str) -> AddToCount:
    if not text.startswith("{"):
        return AddToCount(name, _whole(text, _number(text), -AMOUNT_MAX, AMOUNT_MAX))
    addition = _json(text, _Addition)
    amount = _whole(text, addition.amount, -AMOUNT_MAX, AMOUNT_MAX)
    return AddToCount(name, amount, str(addition.id))


def _read_total(name: str, text: str) -> SetCount:
    return SetCount(name, _whole(text, _number(text), 0, COUNT_MAX))


def _element(text: str) -> str:
    """Return the element in a payload: plain text, or a JSON string, in which any text can be written."""
    element = normal_text(_json(text, str) if text.startswith(('"', "{", "[")) else text)
    if not 0 < len(element) <= ELEMENT_CHARACTERS_MAX:
        raise ValueError(f"an element has 1 to {ELEMENT_CHARACTERS_MAX} characters")
    if re.search(r"[\x00-\x1f\x7f]", element):
        raise ValueError("an element is one line, without control characters")
    return element


def _read_record(table: str, key: str, text: str) -> PutRecord:
    """Read JSON, which is stored as it was typed. Other text becomes a JSON string, and no text an empty object."""
    try:
        value = _free_form(text or "{}", "ttl_s")
    except ValueError:
        if text.startswith(('"', "{", "[")):
            raise
        return PutRecord(table, key, msgspec.json.encode(text))
    if value is None:
        raise ValueError("null is no record; to remove one, use the verb remove")
    ttl_s = _json(text, _Record).ttl_s if text.startswith("{") else None
    return PutRecord(table, key, text.encode() or b"{}", ttl_s)


def _read_heartbeat(name: str, text: str) -> AgentHeartbeat:
    """Read the time-out, which is a number or the field `timeout_s`. Any other payload is the agent's own."""
    if text.startswith("{"):
        _free_form(text, "timeout_s")
        return AgentHeartbeat(name, _json(text, _Heartbeat).timeout_s)
    timeout_s = _number(text)
    if timeout_s is None and not _DURATION.fullmatch(text.strip('"')):
        return AgentHeartbeat(name, AGENT_TIMEOUT_S)
    if timeout_s is None or not 1 <= timeout_s <= AGENT_TIMEOUT_S_MAX:
        raise ValueError(f"it is not a time-out from 1 to {AGENT_TIMEOUT_S_MAX} seconds")
    return AgentHeartbeat(name, timeout_s)


class _Form(NamedTuple):
    read: Callable[..., Operation]
    """Given the names and the payload's text. Raises ValueError with the reason."""
    example: str
    names: str = "NAME"
    """The levels between the kind and the verb."""


def _without_payload(operation: Callable[..., Operation], names: str = "NAME") -> _Form:
    def read(*levels: str) -> Operation:
        if levels[-1] not in {"", "null", "{}"}:
            raise ValueError("it takes no payload")
        return operation(*levels[:-1])

    return _Form(read, "an empty message", names)


_ELEMENT: Final = "one element as text, such as dig"
_FORMS: Final = {
    ("obstacle", "report"): _Form(
        _read_report,
        '{"kind": "rock", "x": 3, "y": 1}, optionally with "ttl_s", "frame" and "shared",',
    ),
    ("obstacle", "remove"): _without_payload(RemoveObstacle),
    ("count", "add"): _Form(
        _read_addition, 'a number such as 1 or -3, or {"amount": 1, "id": "rock-17"},'
    ),
    ("count", "set"): _Form(_read_total, "a number such as 12"),
    ("set", "add"): _Form(lambda name, text: AddToSet(name, _element(text)), _ELEMENT),
    ("set", "remove"): _Form(lambda name, text: RemoveFromSet(name, _element(text)), _ELEMENT),
    ("table", "put"): _Form(
        _read_record, 'JSON such as {"depth_m": 4}, optionally with "ttl_s",', "NAME/KEY"
    ),
    ("table", "remove"): _without_payload(RemoveRecord, "NAME/KEY"),
    ("table", "clear"): _without_payload(ClearTable),
    ("agent", "heartbeat"): _Form(
        _read_heartbeat,
        'an empty message, the time-out in seconds such as 30, or JSON such as {"timeout_s": 30, "battery": 80}',
    ),
    ("agent", "goodbye"): _without_payload(AgentGoodbye),
}
"""By the kind and the verb in the topic."""


def read_operation(topic: str, payload: bytes) -> Operation:
    """Parse the message of an operation.

    Raises:
        OperationRefused: The topic or the payload is wrong.
    """
    kind, _, rest = topic.removeprefix(PREFIX).partition("/")
    typed, _, verb = rest.rpartition("/")
    form = _FORMS.get((kind, verb))
    if form is None:
        alike = [each for each in _FORMS if kind.startswith(each[0])] or _FORMS
        topics = " or ".join(_pattern(*each) for each in alike)
        raise OperationRefused(f"{one_line(topic):.100} is no operation", f"publish on {topics}")
    names = [read_name(each) for each in typed.split("/")]
    if not all(names) or len(names) != len(form.names.split("/")):
        raise OperationRefused(
            f"{typed!r:.140} is no {form.names.lower().replace('/', ' and ')}",
            f"publish on {_pattern(kind, verb)}, where each name has {NAME_WORDS}",
        )
    try:
        if len(payload) > OPERATION_BYTES_MAX:
            raise ValueError(f"it has more than {OPERATION_BYTES_MAX} bytes")  # noqa: TRY301 - one message for all reasons
        return form.read(*names, payload.removeprefix(BOM_UTF8).decode().strip())
    except OperationRefused:
        raise
    except ValueError as error:
        reason = "it is not UTF-8" if isinstance(error, UnicodeError) else error
        shown = payload[:60].decode(errors="replace")
        raise OperationRefused(
            f"{shown!r} is refused: {reason!s:.160}", f"publish {form.example} on {topic}"
        ) from None


def _pattern(kind: str, verb: str) -> str:
    return f"{PREFIX}{kind}/{_FORMS[kind, verb].names}/{verb}"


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
