"""Access to the FlatBuffers classes that read and write TFLite files.

The classes come with LiteRT, but not with tflite-runtime. Commands need them to cut a model into stages; devices do
not.
"""

from __future__ import annotations

import importlib
from typing import Any

from flockmq_agent.core.interfaces.backend import RuntimeUnavailable

DATA_ALIGNMENT = 16
"""Alignment of weights in bytes. The format requires it, but the generated classes do not apply it."""


def load_schema() -> Any:
    """Return the module of LiteRT's schema classes. Raises RuntimeUnavailable."""
    try:
        return importlib.import_module("ai_edge_litert.schema_py_generated")
    except ImportError as problem:
        raise RuntimeUnavailable(f"LiteRT's schema is missing: {problem}") from None


def new_builder(size_bytes: int) -> Any:
    """Return a FlatBuffers builder that aligns weights as the format requires."""
    builder = importlib.import_module("flatbuffers").Builder

    def start_vector(self: Any, item_bytes: int, items: int, alignment: int) -> Any:
        aligned = DATA_ALIGNMENT if item_bytes == 1 else alignment
        return builder.StartVector(self, item_bytes, items, aligned)

    return type("AlignedBuilder", (builder,), {"StartVector": start_vector})(size_bytes)
