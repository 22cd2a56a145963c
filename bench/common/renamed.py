"""Gives an earlier checkout's flockmq the present names of what the benchmarks use, so that `--against` can measure it.

The tables list what has been renamed since release 0.11.0. A module gets its new names only when it is imported, since
importing all of them would add to the memory that benchmarks measure.
"""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, cast

if TYPE_CHECKING:
    from collections.abc import Sequence
    from types import ModuleType

__all__ = ["RenamedFinder"]

_MODULES: Final = {
    "flockmq_agent.fleet.interest.urgent_reports": "flockmq_agent.fleet.interest.news",
    "flockmq_agent.inference.models.file_digests": "flockmq_agent.inference.models.content",
    "flockmq_agent.rules": "flockmq_agent.actions.rules",
    "flockmq_broker.mesh.delivery.datagram_receiver": "flockmq_broker.mesh.datagrams.receiver",
    "flockmq_broker.mesh.forwarding.datagram_sender": "flockmq_broker.mesh.datagrams.sender",
    "flockmq_broker.mesh.forwarding.uplink_plan": "flockmq_broker.mesh.leaves.plan",
    "flockmq_broker.mesh.link.datagram_channel": "flockmq_broker.mesh.datagrams.channel",
    "flockmq_broker.mesh.wire.fanout": "flockmq_broker.mesh.wire.narrow",
}
"""The earlier module for each present one."""

_REARRANGED: Final = "flockmq_broker.mesh", "flockmq_agent.world"
"""Up to release 0.14.0 these packages had other folders. Their files are found by their names."""

_NAMES: Final = {
    "flockmq_agent.fleet.interest.news": {
        "ReportNews": "UrgencyCheck",
        "ReportNews.is_news": "is_urgent",
    },
    "flockmq_agent.inference.models.content": {
        "Content": "FileDigests",
        "content_of": "digests_of",
    },
    "flockmq_agent.optional.cameras.tracking.tracker": {"WEAK_SHARE": "WEAK_FRACTION"},
    "flockmq_agent.optional.sites.gateway.protocol": {
        "Gateway.on_claim": "on_announcement",
        "PublishClaim": "PublishAnnouncement",
    },
    "flockmq_broker.api.node": {"ClaimTopics": "AnnouncementTopics"},
    "flockmq_broker.mesh.wire.narrow": {"is_narrow": "has_limited_fanout"},
    "flockmq_broker.topics.contract": {"place": "delivery_policy"},
}
"""By earlier module: the present name for each earlier one."""


class RenamedFinder:
    """A finder for the front of `sys.meta_path`. It changes nothing in a checkout that has the present names."""

    def find_spec(
        self, name: str, path: Sequence[str] | None, _target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Return how to load a module that the tables list."""
        if name in _MODULES and PathFinder.find_spec(name, path) is None:
            return ModuleSpec(name, cast("Any", _EarlierModuleLoader(_MODULES[name])))
        for package in _REARRANGED:
            if name.startswith(f"{package}.") and PathFinder.find_spec(name, path) is None:
                return _moved_within(package, name)
        if name in _NAMES and (spec := PathFinder.find_spec(name, path)):
            spec.loader = cast("Any", _PresentNamesLoader(spec.loader))
            return spec
        return None


def _moved_within(package: str, name: str) -> ModuleSpec | None:
    """Return an empty package for a missing folder, and the topmost file of the same name for a missing module."""
    parent, _, last = name.rpartition(".")
    if parent == package:
        return ModuleSpec(name, None, is_package=True)
    root = Path(import_module(package).__path__[0])
    for file in sorted(root.rglob(f"{last}.py"), key=lambda file: len(file.parts)):
        earlier = ".".join((package, *file.relative_to(root).with_suffix("").parts))
        return ModuleSpec(name, cast("Any", _EarlierModuleLoader(earlier)))
    return None


class _EarlierModuleLoader:
    """Loads the earlier module in place of a missing one."""

    def __init__(self, earlier: str) -> None:
        self._earlier = earlier

    def create_module(self, _spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = import_module(self._earlier)


class _PresentNamesLoader:
    """Loads a module with its usual loader, and then adds the present names."""

    def __init__(self, loader: Any) -> None:
        self._loader = loader
        self.create_module = loader.create_module

    def exec_module(self, module: ModuleType) -> None:
        self._loader.exec_module(module)
        for path, present_name in _NAMES[module.__name__].items():
            class_name, _, earlier_name = path.rpartition(".")
            owner = getattr(module, class_name) if class_name else module
            if hasattr(owner, earlier_name):
                setattr(owner, present_name, getattr(owner, earlier_name))
