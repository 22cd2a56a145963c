"""Maps a device's measured values (its readings and its model's results) to Home Assistant entities.

A number becomes a sensor, a boolean a binary sensor, and a string a sensor with that state. The type is inferred from
the whole history of a value (`KindTracker`), because many programs send `unavailable` in place of a number. Results
with many values are left out, because nobody watches each of them. Timestamps are left out too: they change constantly
and carry no information.

Field names become part of templates. Every character except letters, digits and `_` is escaped, so no name can inject
code into a template.
"""

from __future__ import annotations

import re
import sys
from hashlib import blake2b
from itertools import islice
from typing import TYPE_CHECKING, Any, Final, Literal, NamedTuple, TypeAlias

from flockmq_agent.contract.text.names import shortened
from flockmq_agent.contract.text.written_values import is_id_field
from flockmq_agent.contract.typed_names import id_for
from flockmq_agent.world.values.paths import LEAVES_MAX, RESULTS_MAX, Steps, walk
from flockmq_agent.world.values.units import unit_of
from flockmq_broker.api.topics import topic_names

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from flockmq_agent.world.snapshot import Snapshot

VALUES_MAX: Final = 100
"""Maximum number of value entities per device, about 40 KB of discovery payload. An estimate, not measured."""
NAME_CHARACTERS_MAX: Final = 64
TEXT_CHARACTERS_MAX: Final = 64
"""Maximum length of a string that is shown as a state. An estimate; Home Assistant accepts up to 255."""

_TIME_FIELDS: Final = frozenset({"at_ms", "tick_s"})
"""Timestamp fields in the readings of junctions and cameras."""
_TIME: Final = re.compile(r"\d{4}-\d\d-\d\d[T ]")
TEXTS_MAX: Final = 2
"""Maximum number of distinct strings, such as `unavailable` and `unknown`, that a numeric value may take. With more,
the value is treated as text."""
Kind: TypeAlias = Literal["number", "numeral", "switch", "text"]
"""A numeral is a number that arrives as a string, such as from a serial port."""
_NUMERAL: Final = re.compile(r"-?\d+\.\d+", re.ASCII)
"""Decimals are required, because a string of digits may be the name of a room."""


class MeasuredValue(NamedTuple):
    """A measured value that has a Home Assistant entity."""

    of: Literal["reading", "result"]
    name: str
    """The name of the reading or model."""
    steps: Steps
    """The path to the value within the message."""
    field: str
    """The path for display, without the indices of single-item arrays."""
    kind: Kind
    text: str = ""
    """The value itself, if it is a string."""

    @property
    def key(self) -> str:
        """The entity's key, which may contain only letters, digits, `_` and `-`."""
        slug = re.sub(r"[^a-zA-Z0-9_-]", "_", self.field)[:NAME_CHARACTERS_MAX]
        if slug != self.field:
            digest = blake2b(self.field.encode(errors="replace"), digest_size=4).hexdigest()
            slug += f"_{digest}"
        return f"{self.of}_{id_for(self.name)}_{slug}"


class KindTracker:
    """Infers the kind of a value, and thus its entity type, from all its samples so far.

    Args:
        described: The value's entity as announced before this start; empty if it had none.
    """

    def __init__(self, described: Mapping[str, Any]) -> None:
        self._seen: set[Kind] = set()
        """The kinds seen so far, other than text."""
        self._texts: set[str] = set()
        if described.get("platform") == "binary_sensor":
            self._seen.add("switch")
        elif "state_class" in described:
            self._seen.add("number")

    def add(self, value: MeasuredValue) -> Kind:
        """Record a sample and return the inferred kind."""
        if value.kind != "text":
            self._seen.add(value.kind)
        elif len(self._texts) <= TEXTS_MAX and not (
            "numeral" in self._seen and value.text.lstrip("-").isdecimal()
        ):
            self._texts.add(value.text)
        seen = self._seen - {"number"} if "numeral" in self._seen else self._seen
        is_text = len(seen) != 1 or len(self._texts) > TEXTS_MAX
        return "text" if is_text else next(iter(seen))


def values_of(world: Snapshot, device: str) -> Iterator[tuple[MeasuredValue, int]]:
    """Yield a device's current values, each with its arrival time."""
    for (of, name), heard in world.all_readings.items():
        if of == device:
            for steps, value in islice(walk(heard.message), LEAVES_MAX):
                shown = ".".join(map(str, steps))
                is_numeral = _NUMERAL.fullmatch(_text(value)) and not is_id_field(shown)
                kind: Kind | None = "numeral" if is_numeral else _kind_of(value)
                if kind is not None and shown not in _TIME_FIELDS:
                    yield (
                        MeasuredValue("reading", name, steps, shown, kind, _text(value)),
                        heard.heard_ns,
                    )
    for (of, name), result in world.inferences.items():
        if of == device:
            outputs = result.message.outputs
            leaves = list(islice(walk(outputs, sys.maxsize), RESULTS_MAX + 1))
            for steps, value in leaves if len(leaves) <= RESULTS_MAX else ():
                kind = _kind_of(value)
                if kind is not None:
                    where = ("outputs", *steps), _display_path(outputs, steps)
                    yield MeasuredValue("result", name, *where, kind, _text(value)), result.heard_ns


def platform_of(value: MeasuredValue) -> str:
    """Return the Home Assistant platform of a value's entity."""
    return "binary_sensor" if value.kind == "switch" else "sensor"


def entity_of(value: MeasuredValue, site: str, device: str) -> dict[str, Any]:
    """Return the discovery entry of a value."""
    topic_of = topic_names.sensor_topic if value.of == "reading" else topic_names.inference_topic
    lookup = _expression_for(value.steps)
    entity: dict[str, Any] = {
        "platform": platform_of(value),
        "name": shortened(f"{value.name} {value.field}".replace("_", " "), NAME_CHARACTERS_MAX),
        "state_topic": topic_of(site=site, device=device, name=id_for(value.name)),
        "value_template": f"{{{{ {lookup} }}}}",
    }
    # A missing value leaves the state unchanged; any other unexpected value makes it unknown.
    other = f"'' if {lookup} == '' else 'None'"
    if value.kind == "switch":
        states = f"'ON' if {lookup} == True else 'OFF' if {lookup} == False else {other}"
        return entity | {"value_template": f"{{{{ {states} }}}}"}
    if value.kind != "text":
        entity["state_class"] = "measurement"
        is_number = (
            f"({lookup} or 0) * 0 == 0"  # only a number times 0 is 0; null and '' pass unchanged
        )
        if value.kind == "numeral":
            is_number = f"('%s' % {lookup}).lstrip('-').replace('.', '', 1).isdigit()"
        entity["value_template"] = f"{{{{ {lookup} if {is_number} else {other} }}}}"
        unit, device_class = unit_of(value.field) if value.of == "reading" else (None, None)
        if unit is not None:
            entity["unit_of_measurement"] = unit
        if device_class is not None:
            entity["device_class"] = device_class
    return entity


def _display_path(value: Any, steps: Steps) -> str:
    """Return the path to a value for display, without the indices of single-item arrays."""
    names = []
    for step in steps:
        if isinstance(step, str) or len(value) > 1:
            names.append(str(step))
        value = value[step]
    return ".".join(names)


def _kind_of(value: object) -> Kind | None:
    """Return the kind of a sample, or None if it gets no entity."""
    if isinstance(value, bool):
        return "switch"
    if isinstance(value, int | float):
        return "number"
    is_state = isinstance(value, str) and len(value) <= TEXT_CHARACTERS_MAX
    return "text" if is_state and not _TIME.match(str(value)) else None


def _text(value: object) -> str:
    return value if isinstance(value, str) else ""


def _expression_for(steps: Steps) -> str:
    """Return the template expression that extracts a value, and yields an empty string if it is missing."""
    expression = "value_json"
    for step, following in zip(steps, (*steps[1:], None), strict=True):
        missing = "''" if following is None else "[]" if isinstance(following, int) else "{}"
        if isinstance(step, int):
            expression = f"({expression} + [{missing}] * {step + 1})[{step}]"
        else:
            expression = f"{expression}.get({_quoted(step)}, {missing})"
    return expression


def _quoted(text: str) -> str:
    """Return a string as an escaped template literal."""
    escaped = (
        char if re.fullmatch(r"\w", char, re.ASCII) else f"\\U{ord(char):08x}" for char in text
    )
    return f"'{''.join(escaped)}'"
