"""Minimal protobuf reader and writer for single fields of ONNX files and gRPC requests. This module does no I/O."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterator

VARINT, FIXED_64, BYTES, FIXED_32 = 0, 1, 2, 5
FIXED_BYTES: Final = {FIXED_64: 8, FIXED_32: 4}


class Field(NamedTuple):
    """One field of a message."""

    number: int
    whole: memoryview
    """The whole field, with its number and length."""
    value: memoryview | int


def fields_of(data: memoryview) -> Iterator[Field]:
    """Yield the fields of a message. Raises ValueError or IndexError if it is malformed."""
    at = 0
    while at < len(data):
        start = at
        tag, at = read_varint(data, at)
        kind = tag & 7
        value: memoryview | int
        if kind == VARINT:
            value, at = read_varint(data, at)
        else:
            if kind == BYTES:
                length, at = read_varint(data, at)
            else:
                length = FIXED_BYTES.get(kind, len(data))
            value, at = data[at : at + length], at + length
        if at > len(data):
            raise ValueError("cut off")
        yield Field(tag >> 3, data[start:at], value)


def read_varint(data: bytes | memoryview, at: int) -> tuple[int, int]:
    """Decode a varint. Return its value and the offset after it.

    Raises:
        IndexError: The data ends inside the varint.
        ValueError: The varint has more than ten bytes.
    """
    value = shift = 0
    while True:
        byte = data[at]
        value |= (byte & 127) << shift
        at, shift = at + 1, shift + 7
        if byte < 128:
            return value, at
        if shift > 63:
            raise ValueError("not an integer")


def contents_of(data: memoryview, number: int) -> Iterator[memoryview]:
    """Yield the content of each field with this number that holds a string, bytes or a message."""
    for field in fields_of(data):
        if field.number == number and isinstance(field.value, memoryview):
            yield field.value


def text_of(data: memoryview, number: int) -> str:
    """Return the first string field with this number; empty if there is none."""
    return next((bytes(value).decode(errors="replace") for value in contents_of(data, number)), "")


def integers_of(data: memoryview, number: int) -> list[int]:
    """Return the values of a repeated int64 field, packed or not."""
    integers: list[int] = []
    for field in fields_of(data):
        if field.number != number:
            continue
        if isinstance(field.value, int):
            integers.append(field.value)
            continue
        at = 0
        while at < len(field.value):
            value, at = read_varint(field.value, at)
            integers.append(value)
    return [value - (1 << 64) if value >> 63 else value for value in integers]


def bytes_field(number: int, data: bytes) -> bytes:
    """Encode a length-delimited field: bytes, a string or a nested message."""
    return varint(number << 3 | BYTES) + varint(len(data)) + data


def varint(value: int) -> bytes:
    """Encode a varint."""
    data = bytearray()
    while value > 127:
        data.append(value & 127 | 128)
        value >>= 7
    return bytes([*data, value])
