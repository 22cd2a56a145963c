"""Lets scenarios and benchmarks name the options of `Mesh.publish` one by one."""

from __future__ import annotations

from typing import Any

from flockmq_broker.mesh.dispatch.publish_options import Hints, Policy, Source

_GROUPS: dict[str, Any] = {"policy": Policy, "source": Source, "hints": Hints}

__all__ = ["grouped"]


def grouped(**options: Any) -> dict[str, Any]:
    """Return the keyword arguments of `Mesh.publish` for fields of `Policy`, `Source` and `Hints`."""
    for name, group in _GROUPS.items():
        fields = {
            field: options.pop(field) for field in group.__struct_fields__ if field in options
        }
        options[name] = group(**fields)
    return options
