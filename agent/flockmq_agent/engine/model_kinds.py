"""The kinds of model file, with all that flockmq needs to know of their runtimes. This module imports nothing heavy.

A kind's name is that of its module in `runtimes/`, and stands in manifests. Every version has a file of a *source*
kind, which runs on any CPU, gives the sample's expected output, and can be cut or refitted. A *compiled* file is made
from it for one accelerator. A device runs the first kind that it can, in the order of the rows.
"""

from __future__ import annotations

from enum import StrEnum
from importlib.util import find_spec
from typing import Final, NamedTuple, Self


class Traits(NamedTuple):
    """The properties of a kind of model file."""

    suffix: str = ""
    """The suffix of the file's name in a package."""
    magic: bytes = b""
    """The magic bytes that every file of this kind has at the offset `magic_at`."""
    magic_at: int = 0
    marker: bytes = b""
    """Bytes anywhere in the file that distinguish this kind from another with the same magic bytes."""
    package: str = ""
    """The Python package that a device needs to run this kind of file; empty if every device has the runtime."""
    accelerator: str = ""
    """The hardware for which the file is compiled, as in "the file for the Edge TPU"; empty for a source kind."""
    source: str = ""
    """The kind from which this kind is compiled, and which runs instead if the accelerator is unavailable."""
    compiler: str = "its compiler"
    """The name of the compiler that produces this kind of file, for messages."""
    has_own_worker: bool = False
    """Whether only one process may open the accelerator, so that `edge_tpu/runner.py` runs all its versions."""
    copies_model: bool = False
    """Whether the runtime keeps its own copy of a file, so that the worker can free the file's bytes."""


class Kind(StrEnum):
    """The format and target hardware of a model file."""

    traits: Traits

    def __new__(cls, name: str, traits: Traits = Traits()) -> Self:  # noqa: B008 - it is immutable
        """Create an enum member whose value is `name`, and attach its traits."""
        kind = str.__new__(cls, name)
        kind._value_, kind.traits = name, traits
        return kind

    # fmt: off
    EDGETPU = "edgetpu", Traits(
        "_edgetpu.tflite", b"TFL3", 4, b"edgetpu-custom-op",
        accelerator="Edge TPU", source="tflite", compiler="edgetpu_compiler", has_own_worker=True,
    )
    TFLITE = "tflite", Traits(".tflite", b"TFL3", 4)
    ONNX = "onnx", Traits(".onnx", package="onnxruntime", copies_model=True)  # it has no magic, and so comes last
    # fmt: on

    @property
    def is_installed(self) -> bool:
        """Whether the runtime's package is installed. This does not import it."""
        return not self.traits.package or find_spec(self.traits.package) is not None


SOURCE_KINDS: Final = tuple(kind for kind in Kind if not kind.traits.source)
COMPILED_KINDS: Final = tuple(kind for kind in Kind if kind.traits.source)


def kind_of(data: bytes) -> Kind:
    """Detect the kind of a model file from its bytes."""
    return next(
        kind
        for kind in Kind
        if data.startswith(kind.traits.magic, kind.traits.magic_at) and kind.traits.marker in data
    )
