"""Prints messages as text (time, age, topic and payload), as JSON, or as bare payloads.

The age is computed from the payload's `at_ms`, so it is correct only if both clocks are; it can be negative. A payload
that is invalid for its topic is marked. Binary payloads are shown as hexadecimal bytes, and control characters as
escapes. Long payloads are truncated on a terminal, but not in a pipe.
"""

from __future__ import annotations

import re
import sys
import time
from datetime import datetime
from enum import Enum, auto
from typing import TYPE_CHECKING, Any, Final

import orjson
from rich.console import Console
from rich.text import Text

from flockmq.cli.output.message_line import line_of
from flockmq.cli.output.text import print_line, printable
from flockmq_agent.contract.messages import PayloadInvalid, decode
from flockmq_broker.api.mqtt import TIME_NAME
from flockmq_broker.api.topics import classify

if TYPE_CHECKING:
    from collections.abc import Callable

    import aiomqtt

BYTES_SHOWN_MAX: Final = 64
"""Maximum bytes shown of a binary payload."""
DAY_SHOWN_MS: Final = 12 * 3_600_000
"""Messages older than this are shown with their date."""
CHARACTERS_SHOWN_MAX: Final = 500
"""Maximum payload shown on a terminal: five lines of 100 columns. A model's manifest has 3,000 characters."""
OLD_MS: Final = 1_000
"""Ages above this are shown in seconds, in yellow."""
NO_AGE: Final = " " * 7


class OutputForm(Enum):
    """The output format of messages."""

    TEXT = auto()
    JSON = auto()
    PAYLOAD = auto()
    """Payloads only, each followed by a line end."""
    BYTES = auto()
    """Payloads without line ends."""


def printer(form: OutputForm) -> Callable[[aiomqtt.Message], None]:
    """Return a function that prints a message, and flushes it."""
    console = Console(soft_wrap=True, highlight=False)
    characters_max = CHARACTERS_SHOWN_MAX if console.is_terminal else None
    line_end = b"" if form is OutputForm.BYTES else b"\n"

    def show_text(message: aiomqtt.Message) -> None:
        text = format_message(message, _now_ms(), characters_max)
        if console.is_terminal:
            console.print(text)
        else:
            print_line(text.plain)  # a pipe gets no colours, and rendering is slow

    def show_json(message: aiomqtt.Message) -> None:
        print_line(line_of(message, _now_ms()).decode())

    def show_payload(message: aiomqtt.Message) -> None:
        payload = bytes(message.payload)
        if console.is_terminal:
            print_line(printable(_as_text(payload)))
        else:
            sys.stdout.buffer.write(payload + line_end)
            sys.stdout.buffer.flush()

    return {
        OutputForm.TEXT: show_text,
        OutputForm.JSON: show_json,
        OutputForm.PAYLOAD: show_payload,
        OutputForm.BYTES: show_payload,
    }[form]


def _now_ms() -> int:
    return time.time_ns() // 1_000_000


def _published_ms(message: aiomqtt.Message) -> int:
    """Return the original publish time of a past message, from its user property; 0 if it has none."""
    text = dict(getattr(message.properties, "UserProperty", ())).get(TIME_NAME, "")
    return int(text) if re.fullmatch("[0-9]{13}", text) else 0


def format_message(message: aiomqtt.Message, now_ms: int, characters_max: int | None) -> Text:
    """Format a message as one line, with at most `characters_max` of its payload (None: all)."""
    payload, topic = bytes(message.payload), str(message.topic)
    at_ms = _published_ms(message) or now_ms
    at = datetime.fromtimestamp(at_ms / 1000).astimezone()
    day = f"{at:%Y-%m-%d} " if abs(now_ms - at_ms) > DAY_SHOWN_MS else ""
    age, shown = _age_and_text(payload, now_ms)
    hidden = len(shown[characters_max:]) if characters_max else 0
    text = Text.assemble(
        (f"{day}{at:%H:%M:%S}.{at_ms % 1000:03d}", "dim"), " ", age, " ", (printable(topic), "cyan"),
        (" retained" if message.retain else "", "dim"), " ", printable(shown[:characters_max]),
        (f"… and {hidden:,} more characters" if hidden else "", "dim"),
    )  # fmt: skip
    problem = _problem(topic, payload)
    if problem:
        text.append(f"  invalid: {printable(problem)}", "red")
    return text


def _problem(topic: str, payload: bytes) -> str:
    """Return why a payload is invalid for its topic; empty if it is valid or the topic has no format."""
    if payload:
        try:
            decode(classify(topic).name, payload)
        except PayloadInvalid as error:
            return str(error)
        except KeyError:
            pass  # a topic without a payload type: calls, chunks and application topics
    return ""


def _age_and_text(payload: bytes, now_ms: int) -> tuple[Text, str]:
    if not payload:
        return Text(NO_AGE), "(empty: deleted)"
    try:
        value: Any = orjson.loads(payload)
    except orjson.JSONDecodeError:
        return Text(NO_AGE), _as_text(payload)
    if not isinstance(value, dict):
        return Text(NO_AGE), payload.decode()
    at_ms = value.get("at_ms")
    if type(at_ms) is not int:
        return Text(NO_AGE), _compact(value, payload)
    del value["at_ms"]
    age_ms = now_ms - at_ms
    shown = _compact(value, payload)
    if abs(age_ms) < OLD_MS:
        return Text(f"{age_ms:4d} ms", "green"), shown
    return Text(f"{age_ms / 1000:5.0f} s", "yellow"), shown


def _compact(value: dict[str, Any], payload: bytes) -> str:
    try:
        return orjson.dumps(value).decode()
    except orjson.JSONEncodeError:  # orjson reads deeper nesting than it writes
        return payload.decode()


def _as_text(payload: bytes) -> str:
    try:
        return payload.decode()
    except UnicodeDecodeError:
        more = "…" if len(payload) > BYTES_SHOWN_MAX else ""
        return f"{len(payload)} bytes: {payload[:BYTES_SHOWN_MAX].hex(' ')}{more}"
