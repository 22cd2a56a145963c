"""Describes the values that a device measures to Home Assistant: those in its readings, and its model's results.

A number becomes a sensor, true and false a binary sensor, and text a sensor with that state. All that a value has been
decides what it is (`Kinds`): many programs send `unavailable` instead of a number. Results with many values are left
out, since nobody watches each of them. So are times, which change all the time and say nothing.

A field's name is part of a template. It is written with escapes for everything but letters, digits and `_`, so no name
can change the template.
"""

from __future__ import annotations

import re
import sys
from hashlib import blake2b
from itertools import islice
from typing import TYPE_CHECKING, Any, Final, Literal, NamedTuple, TypeAlias

from flockmq_agent.contract.text.names import shortened
from flockmq_agent.contract.text.written_values import names_an_id
from flockmq_agent.world.values.paths import LEAVES_MAX, RESULTS_MAX, Steps, walk
from flockmq_agent.world.values.units import unit_of
from flockmq_broker.topics import topic_names

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from flockmq_agent.world.snapshot import Snapshot

__all__ = ["VALUES_MAX", "Kinds", "Value", "entity_of", "platform_of", "values_of"]

VALUES_MAX: Final = 100
"""Entities for values of one device, about 40 KB of description. Guess."""
NAME_CHARACTERS_MAX: Final = 64
TEXT_CHARACTERS_MAX: Final = 64
"""Longer texts are no states. Home Assistant takes up to 255. Guess."""

_TIMES: Final = frozenset({"at_ms", "tick_s"})
"""Fields of junctions and cameras that say when something was measured."""
_TIME: Final = re.compile(r"\d{4}-\d\d-\d\d[T ]")
TEXTS_MAX: Final = 2
"""Texts that a value may send beside numbers, such as `unavailable` and `unknown`. With more it is text itself."""
Kind: TypeAlias = Literal["number", "numeral", "switch", "text"]
"""A numeral is a number that comes as text, as from a serial port."""
_NUMERAL: Final = re.compile(r"-?\d+\.\d+", re.ASCII)
"""Without decimals it may be the name of a room."""


class Value(NamedTuple):
    """A value that has an entity."""

    of: Literal["reading", "result"]
    name: str
    """That of the reading or model."""
    steps: Steps
    """Where it is in the message."""
    field: str
    """The same for people: without places in arrays of one item."""
    kind: Kind
    text: str = ""
    """The value, if it is text."""

    @property
    def key(self) -> str:
        """The entity's key, which may only have letters, digits, `_` and `-`."""
        plain = re.sub(r"[^a-zA-Z0-9_-]", "_", self.field)[:NAME_CHARACTERS_MAX]
        if plain != self.field:
            digest = blake2b(self.field.encode(errors="replace"), digest_size=4).hexdigest()
            plain += f"_{digest}"
        return f"{self.of}_{self.name}_{plain}"


class Kinds:
    """What a value has been so far, and so what its entity is.

    Args:
        described: Its entity as it was described before the start; empty if it was not.
    """

    def __init__(self, described: Mapping[str, Any]) -> None:
        self._seen: set[Kind] = set()
        """Without text."""
        self._texts: set[str] = set()
        if described.get("platform") == "binary_sensor":
            self._seen.add("switch")
        elif "state_class" in described:
            self._seen.add("number")

    def add(self, value: Value) -> Kind:
        """Take in a value, and return what it is."""
        if value.kind != "text":
            self._seen.add(value.kind)
        elif len(self._texts) <= TEXTS_MAX and not (
            "numeral" in self._seen and value.text.lstrip("-").isdecimal()
        ):
            self._texts.add(value.text)
        seen = self._seen - {"number"} if "numeral" in self._seen else self._seen
        is_text = len(seen) != 1 or len(self._texts) > TEXTS_MAX
        return "text" if is_text else next(iter(seen))


def values_of(world: Snapshot, device: str) -> Iterator[tuple[Value, int]]:
    """Yield the values that a device measures now, and when each arrived."""
    for (of, name), heard in world.all_readings.items():
        if of == device:
            for steps, value in islice(walk(heard.message), LEAVES_MAX):
                shown = ".".join(map(str, steps))
                is_numeral = _NUMERAL.fullmatch(_text(value)) and not names_an_id(shown)
                kind: Kind | None = "numeral" if is_numeral else _kind_of(value)
                if kind is not None and shown not in _TIMES:
                    yield Value("reading", name, steps, shown, kind, _text(value)), heard.heard_ns
    for (of, name), result in world.inferences.items():
        if of == device:
            outputs = result.message.outputs
            found = list(islice(walk(outputs, sys.maxsize), RESULTS_MAX + 1))
            for steps, value in found if len(found) <= RESULTS_MAX else ():
                kind = _kind_of(value)
                if kind is not None:
                    where = ("outputs", *steps), _shown(outputs, steps)
                    yield Value("result", name, *where, kind, _text(value)), result.heard_ns


def platform_of(value: Value) -> str:
    """Return what kind of entity a value has."""
    return "binary_sensor" if value.kind == "switch" else "sensor"


def entity_of(value: Value, site: str, device: str) -> dict[str, Any]:
    """Return the description of a value."""
    topic_of = topic_names.sensor_topic if value.of == "reading" else topic_names.inference_topic
    found = _found(value.steps)
    entity: dict[str, Any] = {
        "platform": platform_of(value),
        "name": shortened(f"{value.name} {value.field}".replace("_", " "), NAME_CHARACTERS_MAX),
        "state_topic": topic_of(site=site, device=device, name=value.name),
        "value_template": f"{{{{ {found} }}}}",
    }
    other = f"'' if {found} == '' else 'None'"  # a missing value changes nothing; with text it is unknown
    if value.kind == "switch":
        states = f"'ON' if {found} == True else 'OFF' if {found} == False else {other}"
        return entity | {"value_template": f"{{{{ {states} }}}}"}
    if value.kind != "text":
        entity["state_class"] = "measurement"
        is_number = (
            f"({found} or 0) * 0 == 0"  # only a number times 0 is 0; null and '' pass as they are
        )
        if value.kind == "numeral":
            is_number = f"('%s' % {found}).lstrip('-').replace('.', '', 1).isdigit()"
        entity["value_template"] = f"{{{{ {found} if {is_number} else {other} }}}}"
        unit, device_class = unit_of(value.field) if value.of == "reading" else (None, None)
        if unit is not None:
            entity["unit_of_measurement"] = unit
        if device_class is not None:
            entity["device_class"] = device_class
    return entity


def _shown(value: Any, steps: Steps) -> str:
    """Return the way to a value for people: without places in arrays of one item."""
    names = []
    for step in steps:
        if isinstance(step, str) or len(value) > 1:
            names.append(str(step))
        value = value[step]
    return ".".join(names)


def _kind_of(value: object) -> Kind | None:
    """Return what a value is; None if it has no entity."""
    if isinstance(value, bool):
        return "switch"
    if isinstance(value, int | float):
        return "number"
    is_state = isinstance(value, str) and len(value) <= TEXT_CHARACTERS_MAX
    return "text" if is_state and not _TIME.match(str(value)) else None


def _text(value: object) -> str:
    return value if isinstance(value, str) else ""


def _found(steps: Steps) -> str:
    """Return the expression for a value in a template, which is empty if there is none."""
    found = "value_json"
    for step, following in zip(steps, (*steps[1:], None), strict=True):
        missing = "''" if following is None else "[]" if isinstance(following, int) else "{}"
        if isinstance(step, int):
            found = f"({found} + [{missing}] * {step + 1})[{step}]"
        else:
            found = f"{found}.get({_quoted(step)}, {missing})"
    return found


def _quoted(text: str) -> str:
    """Return a text as a literal for a template."""
    escaped = (
        char if re.fullmatch(r"\w", char, re.ASCII) else f"\\U{ord(char):08x}" for char in text
    )
    return f"'{''.join(escaped)}'"
