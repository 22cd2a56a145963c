"""Finds the backend for a kind of model file.

A backend is imported when the first model of its kind is loaded, since each needs 30 MB and more.
"""

from __future__ import annotations

import importlib
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from flockmq_agent.core.interfaces.backend import Runtime
    from flockmq_agent.engine.model_kinds import Kind
    from flockmq_agent.engine.runtimes.edgetpu import EdgeTpu


def find_runtime(kind: Kind, edge_tpu: EdgeTpu | None = None) -> Runtime:
    """Return the runtime for a kind of file. Raises RuntimeUnavailable."""
    backend = importlib.import_module(f"flockmq_agent.engine.runtimes.{kind}")
    runtime: Runtime = (
        backend.find_runtime(edge_tpu) if kind.traits.has_own_worker else backend.find_runtime()
    )
    return runtime
