"""Reads what a detector's file states about its classes, apart from the shapes of its outputs.

An SSD's last operator has the number of classes among its options. Ultralytics writes the names into an ONNX file's
metadata, or appends them to a TFLite file as a ZIP archive, and TensorFlow appends an SSD's names likewise. A damaged
file states nothing. The few fields of FlatBuffers are read by hand, since tflite-runtime has no schema.
"""

from __future__ import annotations

import ast
import io
import json
import struct
import zipfile
import zlib
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq_agent.engine.model_kinds import Kind, kind_of
from flockmq_agent.engine.runtimes.protobuf import contents_of, text_of

if TYPE_CHECKING:
    from collections.abc import Iterator

NAMES_BYTES_MAX: Final = 256 * 1024
"""Maximum size of the document with the names. The 1,203 names of LVIS take 50 KB."""
OPTIONS_BYTES_MAX: Final = 4_096
"""Maximum size of an operator's options that are searched. Those of an SSD take 250 bytes."""
SSD_OPERATOR: Final = b"TFLite_Detection_PostProcess"
ONNX_METADATA: Final = 14
"""A field number from onnx.proto."""
SUBGRAPHS, OPERATORS, CUSTOM_OPTIONS = 2, 3, 5
"""Field numbers of a model, a subgraph and an operator, from TFLite's schema.fbs."""
OPERATOR_CODES, BUILTIN_CODE = 1, 3
"""Field numbers of a model and an operator code, from the same schema."""


class StatedClasses(msgspec.Struct, frozen=True, omit_defaults=True):
    """What a model's file states about its classes."""

    count: int = 0
    """Their number; 0 if it is not stated."""
    names: str = ""
    """Their names, in any notation of a label file; empty if they are not stated."""


NOTHING_STATED: Final = StatedClasses()


def stated_classes(model: bytes) -> StatedClasses:
    """Return what a TFLite or ONNX file states about its classes."""
    try:
        if kind_of(model) is Kind.ONNX:
            entries = contents_of(memoryview(model), ONNX_METADATA)
            names = next((text_of(each, 2) for each in entries if text_of(each, 1) == "names"), "")
            return StatedClasses(names=names if len(names) <= NAMES_BYTES_MAX else "")
        count = _ssd_classes(model) if SSD_OPERATOR in model else 0
    except (ValueError, IndexError, struct.error):
        return NOTHING_STATED
    return StatedClasses(count, _appended_names(model, is_ssd=count > 0))


def _appended_names(model: bytes, *, is_ssd: bool) -> str:
    """Return the names in the first document of the archive at a TFLite file's end; empty if there are none."""
    try:
        with (
            zipfile.ZipFile(io.BytesIO(model)) as archive,
            archive.open(archive.infolist()[0]) as file,
        ):
            text = file.read(NAMES_BYTES_MAX).decode()
        if is_ssd:
            return text
        # Earlier versions of Ultralytics write a Python dictionary instead of JSON.
        document = ast.literal_eval(text) if text.startswith("{'") else json.loads(text)
        return json.dumps(document["names"])
    except (
        zipfile.BadZipFile,
        zlib.error,
        EOFError,
        LookupError,
        MemoryError,
        OSError,
        RuntimeError,
        SyntaxError,
        TypeError,
        ValueError,
    ):
        return ""


def _ssd_classes(model: bytes) -> int:
    """Return `num_classes` of the first operator that has this option; 0 if none has."""
    for graph in _tables(model, _follow(model, 0), SUBGRAPHS):
        for operator in _tables(model, graph, OPERATORS):
            start, length = _vector(model, operator, CUSTOM_OPTIONS)
            options = model[start : start + min(length, OPTIONS_BYTES_MAX)]
            if b"num_classes\0" in options:
                return _integer_in_map(options, b"num_classes\0")
        break  # the other subgraphs are the bodies of loops and branches
    return 0


def _follow(data: bytes, at: int) -> int:
    """Return the position to which an offset of FlatBuffers points."""
    return at + int(struct.unpack_from("<I", data, at)[0])


def operator_codes(model: bytes) -> set[int]:
    """Return the codes of a TFLite file's built-in operators. Very old files state only 0. Raises struct.error."""
    return {
        struct.unpack_from("<i", model, table + offset)[0]
        for table in _tables(model, _follow(model, 0), OPERATOR_CODES)
        if (offset := _offset(model, table, BUILTIN_CODE))
    }


def _offset(data: bytes, table: int, field: int) -> int:
    """Return the position of a field within its table; 0 if the table lacks it."""
    layout = table - struct.unpack_from("<i", data, table)[0]
    entry = 4 + 2 * field
    has_entry = entry < struct.unpack_from("<H", data, layout)[0]
    return int(struct.unpack_from("<H", data, layout + entry)[0]) if has_entry else 0


def _vector(data: bytes, table: int, field: int) -> tuple[int, int]:
    """Return the start and the length of a table's vector, which is empty if the table lacks it."""
    if not (offset := _offset(data, table, field)):
        return 0, 0
    at = _follow(data, table + offset)
    return at + 4, struct.unpack_from("<I", data, at)[0]


def _tables(data: bytes, table: int, field: int) -> Iterator[int]:
    """Yield the position of each table in a table's vector."""
    start, length = _vector(data, table, field)
    return (_follow(data, start + 4 * number) for number in range(length))


def _integer_in_map(data: bytes, key: bytes) -> int:
    """Return a value of a FlexBuffers map; 0 if it lacks the key, or the value is no integer."""

    def number(at: int, width: int) -> int:
        return int.from_bytes(data[at : at + width], "little")

    def follow(at: int, width: int) -> int:
        return at - number(at, width)

    width = 1 << (data[-2] & 3)
    values = follow(len(data) - 2 - data[-1], data[-1])
    keys, key_width = follow(values - 3 * width, width), number(values - 2 * width, width)
    length = min(number(values - width, width), len(data))
    for at in range(length):
        is_integer = data[values + length * width + at] >> 2 in {1, 2}
        if is_integer and data.startswith(key, follow(keys + at * key_width, key_width)):
            return number(values + at * width, width)
    return 0
