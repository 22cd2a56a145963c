"""`KINDS`, the kinds of shared state, and the parser of their operations.

The methods of `Device` and `Fleet` write the same messages as MQTT clients, so there is one set of rules.
"""

from collections.abc import Iterable
from contextlib import suppress
from typing import Final, SupportsFloat

from flockmq_agent.contract.errors import OperationRefused
from flockmq_agent.contract.limits import OPERATION_BYTES_MAX
from flockmq_agent.contract.operations import Form, Operation, OperationMessage, WithWarning
from flockmq_agent.contract.text.printable import one_line
from flockmq_agent.contract.typed_names import NAME_WORDS, read_name
from flockmq_agent.world.kinds import agents, counters, obstacles, sets, tables
from flockmq_broker.api.runtime import write_json

PREFIX: Final = "local/flockmq/"
KINDS: Final = {
    kind.name: kind for kind in (obstacles.KIND, counters.KIND, sets.KIND, tables.KIND, agents.KIND)
}
MERGED_KINDS: Final = {name: kind for name, kind in KINDS.items() if kind.merge}
"""The kinds that have one merged value for each name."""
NAMED_KINDS: Final = {name: kind for name, kind in KINDS.items() if kind.field}
"""The kinds that the world's report, `flockmq status --world` and the live page list name by name."""
_FORMS: Final = {
    (name, verb): form for name, kind in KINDS.items() for verb, form in kind.operations.items()
}


def read_operation(
    topic: str, payload: bytes, by: str = "", *, is_awaited: bool = True
) -> Operation:
    """Parse the message of an operation.

    Raises:
        OperationRefused: The topic or the payload is wrong.
    """
    kind, _, rest = topic.removeprefix(PREFIX).partition("/")
    typed, _, verb = rest.rpartition("/")
    form = _FORMS.get((kind, verb))
    if form is None:
        alike = [form for form in _FORMS if kind.startswith(form[0])] or _FORMS
        topics = " or ".join(_pattern(*form) for form in alike)
        raise OperationRefused(
            f"{one_line(topic):.100} is not a valid operation", f"publish on {topics}"
        )
    names = [read_name(level) for level in typed.split("/")]
    if not all(names) or len(names) != form.names.count("/") + 1:
        raise OperationRefused(
            f"{typed!r:.140} is not a valid {form.names.lower().replace('/', ' and ')}",
            f"publish on {_pattern(kind, verb)}, where each name has {NAME_WORDS}",
        )
    try:
        if len(payload) > OPERATION_BYTES_MAX:
            raise ValueError(f"it has more than {OPERATION_BYTES_MAX} bytes")  # noqa: TRY301 - one message for all reasons
        value = _read_payload(form, payload.decode("utf-8-sig").strip())
    except OperationRefused:
        raise
    except ValueError as error:
        reason = "it is not UTF-8" if isinstance(error, UnicodeError) else error
        shown = payload[:60].decode(errors="replace")
        raise OperationRefused(
            f"{shown!r} is refused: {reason!s:.160}", f"publish {form.example} on {topic}"
        ) from None
    value, warning = value if isinstance(value, WithWarning) else (value, None)
    arguments = (*names,) if value is None else (*names, value)
    return Operation(kind, verb, arguments, by, is_awaited, topic, warning, form.undoes)


def _read_payload(form: Form, text: str) -> object:
    """Parse an operation's payload, ignoring the trailing NUL of a C string. Raises ValueError."""
    try:
        return form.read(text.rstrip("\0").rstrip())
    except ValueError:
        if text.endswith("\0"):
            # Heartbeats and records have always taken it as a text of their own.
            with suppress(ValueError):
                return form.read(text)
        raise


def topics_of_verb(verb: str, kinds: Iterable[str]) -> str:
    """List the topics on which `kinds` accept `verb`, as text for an error message; empty if there are none."""
    return " or ".join(_pattern(kind, verb) for kind in kinds if (kind, verb) in _FORMS)


def _pattern(kind: str, verb: str) -> str:
    return f"{PREFIX}{kind}/{_FORMS[kind, verb].names}/{verb}"


def message_for(kind: str, name: str, verb: str, value: object = None) -> OperationMessage:
    """Return the message of an operation whose payload is a JSON value, or empty for None.

    Raises:
        OperationRefused: The value cannot be written as JSON, or the operation is invalid.
    """
    topic = f"{PREFIX}{kind}/{name}/{verb}"
    has_fields = not isinstance(value, SupportsFloat)  # a lone NaN would be read as a word
    try:
        payload = b"" if value is None else write_json(value, allow_nan=has_fields).encode()
    except (TypeError, ValueError) as error:
        raise OperationRefused(
            f"{value!r:.100} is refused: {one_line(error)}", "pass texts and finite numbers"
        ) from None
    read_operation(topic, payload)
    return OperationMessage(topic, payload)
