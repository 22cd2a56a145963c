"""Only for 0.15.0: lets `--against` import that release's modules under the names that they have today."""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from types import ModuleType

__all__ = ["EarlierLayout"]

_EARLIER: Final = {
    "flockmq.cli.apps.city": "optional.junctions.demo",
    "flockmq.cli.apps": "apps",
    "flockmq.cli": "cli",
    "flockmq.device": "device",
    "flockmq.features.floor_tracker": "sensors.floor",
    "flockmq.features.rules": "rules",
    "flockmq.features.http": "http",
    "flockmq.features.tracking": "sensors.tracking",
    "flockmq.features": "optional",
    "flockmq_agent.engine": "inference.engine",
    "flockmq_agent.models": "inference.models",
}
"""The name below `flockmq_agent` of each package that benchmarks import. The first match counts."""


def _earlier_name(name: str) -> str:
    for today, earlier in _EARLIER.items():
        if f"{name}.".startswith(f"{today}."):
            return f"flockmq_agent.{earlier}{name.removeprefix(today)}"
    return ""


class EarlierLayout(MetaPathFinder, Loader):
    """An entry for the front of `sys.meta_path`."""

    def find_spec(self, name: str, *_: object) -> ModuleSpec | None:
        """Take the modules that have moved."""
        return ModuleSpec(name, self) if _earlier_name(name) else None

    def exec_module(self, module: ModuleType) -> None:
        """Put the release's module in the place of this empty one."""
        sys.modules[module.__name__] = import_module(_earlier_name(module.__name__))
