"""What the operations of agents have in common. `world/kinds/` has the operations themselves.

An operation is a message on `local/flockmq/{kind}/{name}/{verb}`. Only an ambiguous one is refused, with a sentence
that shows the right form. A payload may have keys of the agent's own, unless they look like a misspelling of one that
has a meaning. What is accepted gets a warning if it is probably a mistake.
This module does no I/O.
"""

import re
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple, TypeVar

import msgspec
import orjson

from flockmq_agent.contract.limits import READING_LEVELS_MAX
from flockmq_agent.contract.payloads.base import is_deeper
from flockmq_agent.contract.text.non_finite import describe_non_finite, read_with_nulls
from flockmq_agent.contract.text.printable import one_line

T = TypeVar("T")
StructT = TypeVar("StructT", bound=msgspec.Struct)

TIME_UNIT: Final = r"(m?s|secs?|seconds?|millis|m|mins?|minutes?|h|hours?)?"
_NEAR_MISSES: Final = {
    "ttl_s": re.compile(rf"(ttl|timetolive|lifetime|expiresin){TIME_UNIT}"),
    "timeout_s": re.compile(rf"(timeout|ttl){TIME_UNIT}"),
    "shared": re.compile(r"(is)?shared?"),
}
"""By key: the other keys that probably mean it, in lower case and without punctuation."""
_TRIGGER: Final = re.compile(
    r"|null|\{\}|1|true|on|yes|now|press(ed)?|clear|remove|delete|gone|offline", re.IGNORECASE
)
"""What buttons and wills send. Any other payload may be the release of a button, or the key of a single record."""


class OperationMessage(NamedTuple):
    """An operation as an MQTT client would publish it."""

    topic: str
    payload: bytes


class InputWarning(NamedTuple):
    """Why an accepted message probably does not do what its sender means. Mistakes of one kind have the same remedy."""

    reason: str
    remedy: str


class WithWarning(NamedTuple):
    """The value of a payload that is accepted with a warning."""

    value: object
    warning: InputWarning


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
    topic: str = ""
    warning: InputWarning | None = None
    undoes: bool = False
    """See `Form.undoes`."""
    sender: str = ""
    """Identifies the client or the program that has sent it; empty for the device's own process."""

    @property
    def subject(self) -> str:
        """The kind and the name of what it changes, such as `table/jobs`."""
        return f"{self.kind}/{self.arguments[0]}"


def _read_nothing(text: str) -> None:
    if not _TRIGGER.fullmatch(text.strip('"')):
        raise ValueError("this operation takes no payload, except a word such as PRESS or ON")


class Form(NamedTuple):
    """How one operation is written. By default it has one name and no payload."""

    read: Callable[[str], object] = _read_nothing
    """Parses the payload's text into a value, or a `WithWarning`. Raises ValueError with the reason."""
    example: str = "an empty message"
    """Completes the remedy "publish … on TOPIC"."""
    names: str = "NAME"
    """The levels between the kind and the verb."""
    undoes: bool = False
    """Whether it undoes the writes of other devices, so that it must wait while its device catches up."""


def read_typed(text: str, kind: type[T]) -> T:
    """Return JSON as a value of this type. Raises ValueError with the reason."""
    try:
        return msgspec.json.decode(text, type=kind)
    except (msgspec.MsgspecError, RecursionError) as error:
        raise ValueError(one_line(error)) from None


def read_free_form(text: str, *keys: str) -> Any:
    """Return JSON of the agent's own. Raises ValueError if an object has a near miss in place of one of the `keys`."""
    try:
        value = read_with_nulls(text.encode())
    except orjson.JSONDecodeError as error:
        has_single_quotes = re.match(r"[\s{\[]*'", text)
        cause = "it has single quotes" if has_single_quotes else one_line(error)
        raise ValueError(f"it is not valid JSON: {cause}") from None
    if is_deeper(value, READING_LEVELS_MAX):
        raise ValueError(f"it is nested deeper than {READING_LEVELS_MAX} levels")
    for key in keys if isinstance(value, dict) else ():
        if other := near_miss(value, key):
            raise ValueError(f"{other!r:.40} is not a known key, but looks like {key}")
    return value


def near_miss(fields: Mapping[str, Any], key: str) -> str:
    """Return the field that probably stands for a missing key; empty if there is none."""
    for other, value in () if key in fields else fields.items():
        if value is not None and _NEAR_MISSES[key].fullmatch(re.sub(r"[\W_]", "", other.lower())):
            return other
    return ""


def read_struct(content: object, text: str, kind: type[StructT]) -> StructT:
    """Convert the JSON that was parsed from `text`. A field without a value counts as absent. Raises ValueError."""
    if isinstance(content, dict):
        content = {key: value for key, value in content.items() if value is not None}
    try:
        return msgspec.convert(content, kind)
    except msgspec.ValidationError as error:
        required = [field.name for field in msgspec.structs.fields(kind) if field.required]
        field = required and describe_non_finite(text.encode(), *required)
        raise ValueError(f"{field}, but it needs a value" if field else one_line(error)) from None


def read_number(text: str) -> float | None:
    """Return a number as people type it; None if the text is none."""
    from flockmq_agent.contract.text.written_values import TableNotation  # noqa: PLC0415 - few devices need it

    return TableNotation(is_local=True).number(text)
