"""keys.md: the structs that configuration files are read into, with their types, defaults and docstrings."""

import inspect
import json
import re
from collections.abc import Iterator
from typing import Any, Final

import msgspec
from msgspec import inspect as types

from flockmq.cli.connection.defaults import ConnectionDefaults
from flockmq.features.cameras.options import Options as CameraOptions
from flockmq.features.junctions.sensor import TraceOptions
from flockmq.features.mqtt_sensors.mappings.options import MappingOptions
from flockmq.features.mqtt_sensors.sensor import ReadingMapping
from flockmq_agent.contract.payloads.hall import HallPlan
from flockmq_agent.core.config.device_config import Config
from flockmq_agent.core.config.tables import inputs
from flockmq_agent.core.config.tables.types import ID_PATTERN, ID_WORDS
from tools.reference.markdown import link, number, tables_without_repeats
from tools.reference.source import declarations, described

__all__ = ["ROOTS", "headings", "paragraphs"]

ROOTS: Final[dict[type, str]] = {
    Config: "device.toml",
    CameraOptions: "camera",
    ReadingMapping: "readings",
    MappingOptions: "mappings",
    TraceOptions: "recorded trace",
    inputs.ConstantInput: "inputs: value",
    inputs.NamedInput: "inputs: of",
    inputs.WindowInput: "inputs: last",
    inputs.SamplesInput: "inputs: samples",
    inputs.CameraInput: "inputs: camera",
    inputs.PicturesInput: "inputs: pictures",
    inputs.ObjectsInput: "inputs: objects",
    inputs.NearestInput: "inputs: nearest",
    inputs.GridInput: "inputs: grid",
    HallPlan: "floor plan file",
    ConnectionDefaults: "flockmq.toml",
}
"""The headings of the tables that are no field of another table. All others are found from these."""
HEAD: Final = f"""# Configuration keys

`flockmq run` reads `device.toml`, and `flockmq doctor` checks it. Unknown keys are refused. A table switches its
feature on even if it is empty, and a table in double brackets may be repeated.
An *id* has {ID_WORDS}.

Paths are relative to the file, and may contain `~` and `$HOME`. Paths in the `options` of shipped sensors and features
are looked up in the working directory first.
A `host` may also be written as `mqtt://192.0.2.7:8883` or `[2001:db8::7]`.
"""
WORDS: Final[dict[type, str]] = {
    types.BoolType: "boolean",
    types.IntType: "integer",
    types.FloatType: "number",
    types.StrType: "text",
    types.DictType: "table",
    types.VarTupleType: "list",
}


def _fields(struct: type) -> tuple[types.Field, ...]:
    info = types.type_info(struct)
    assert isinstance(info, types.StructType)
    return info.fields


def _structs_in(kind: types.Type) -> Iterator[type]:
    match kind:
        case types.StructType():
            yield kind.cls
        case types.VarTupleType(item_type=item) | types.DictType(value_type=item):
            yield from _structs_in(item)
        case types.UnionType():
            for each in kind.types:
                yield from _structs_in(each)


def headings() -> dict[type, str]:
    """Return the heading of every table. A nested table is named after the first key that has it."""
    found: dict[type, str] = {}

    def add(struct: type, heading: str) -> None:
        found.setdefault(struct, heading.removeprefix("device.toml."))
        for field in _fields(struct):
            for nested in _structs_in(field.type):
                add(nested, f"{heading}.{field.encode_name}")

    for struct, heading in ROOTS.items():
        add(struct, heading)
    return found


def _type(kind: types.Type, names: dict[type, str]) -> str:
    """Return a type in the words of TOML, with its range."""
    match kind:
        case types.UnionType():
            forms = {_type(one, names) for one in kind.types if one != types.NoneType()}
            text = " or ".join(sorted(forms))
        case types.LiteralType():
            text = ", ".join(f"`{json.dumps(each)}`" for each in kind.values)
        case types.StructType():
            text = link("table", names[kind.cls])
        case types.TupleType(item_types=(_, _)):
            text = "pair of numbers"
        case types.TupleType():
            text = f"list of {len(kind.item_types)} numbers"
        case types.VarTupleType(item_type=item) | types.DictType(value_type=item):
            text = WORDS[type(kind)] + (
                f" (≤ {number(kind.max_length)})" if kind.max_length else ""
            )
            if item != types.AnyType():
                text += f" of {_type(item, names)}".replace(" or ", " or of ")
        case types.IntType() | types.FloatType():
            text = WORDS[type(kind)] + _range(kind)
        case types.StrType() if kind.pattern == ID_PATTERN:
            text = "id"
        case _:
            text = WORDS[type(kind)]
    return re.sub(r" of \[?(id|list|number|pair|table|text)\b", r"\g<0>s", text)


def _range(kind: types.IntType | types.FloatType) -> str:
    if kind.ge is not None and kind.le is not None:
        return f", {number(kind.ge)} to {number(kind.le)}"
    bounds = {">": kind.gt, "≥": kind.ge, "<": kind.lt, "≤": kind.le}
    return "".join(f", {sign} {number(at)}" for sign, at in bounds.items() if at is not None)


def _default(field: types.Field) -> str:
    """Return a default as TOML, or nothing if it only marks the key as absent."""
    if field.required:
        return "required"
    value: Any = field.default
    if any(_structs_in(field.type)) or value in {None, "", (), msgspec.NODEFAULT}:
        return ""
    if isinstance(field.type, types.IntType) and value < (field.type.ge or 0):
        return ""
    return f"`{json.dumps(value)}`"


def _meaning(struct: type, name: str) -> str:
    owner = next(each for each in struct.__mro__ if name in declarations(each))
    return described(f"{owner.__name__}.{name}", declarations(owner)[name].docstring)


def _rows(struct: type, names: dict[type, str]) -> list[tuple[str, ...]]:
    return [
        (f"`{key.encode_name}`", _type(key.type, names), _default(key), _meaning(struct, key.name))
        for key in _fields(struct)
    ]


def paragraphs() -> Iterator[str]:
    """Yield the page."""
    yield HEAD
    yield " · ".join(link(each, each) for each in ROOTS.values())
    names = headings()
    rows = {heading: _rows(struct, names) for struct, heading in names.items()}
    tables = tables_without_repeats(("key", "type", "default", "meaning"), rows)
    for struct, heading in names.items():
        yield f"{'##' if struct in ROOTS else '###'} {heading}"
        yield inspect.cleandoc(described(struct.__name__, struct.__doc__))
        yield from tables[heading]
