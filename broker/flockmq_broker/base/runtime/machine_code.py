"""Detects whether this device's message path is compiled to machine code (`tools/compiled.py`)."""

from __future__ import annotations

from pathlib import Path

from flockmq_broker.mesh import state_machine


def is_compiled() -> bool:
    """Return whether a module of the message path was loaded from compiled code."""
    return Path(state_machine.__file__).suffix != ".py"
