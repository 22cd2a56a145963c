"""Import aliases for the module paths that earlier releases documented.

`flockmq_agent` and `flockmq_broker` were called `agent` and `broker` in releases 0.1.0 and 0.2.0, and `flockmq.agent`
and `flockmq.broker` in 0.3.0 and 0.4.0. An alias is the same module object as its target, so `agent.device`,
`flockmq.agent.device` and `flockmq_agent.device` are identical. A program's own `agent.py` or `broker/` takes
precedence.

flockmq itself uses only the current names. Type checkers cannot follow these aliases, so `flockmq/agent/` has stubs for
the modules that users' sensors and features import.
"""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder
from importlib.util import module_from_spec
from types import ModuleType
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from collections.abc import Sequence
    from types import CodeType

__all__ = ["current_name", "install_aliases", "replace_shim"]

_ALIASES: Final = {
    # Modules that the manual, the reference or the examples named.
    "agent.cli.__main__": "flockmq_agent.cli.__main__",
    "agent.config.config": "flockmq_agent.core.config.device_config",
    "agent.device": "flockmq_agent.device",
    "agent.errors": "flockmq_agent.contract.errors",
    "agent.infer.backend": "flockmq_agent.core.interfaces.backend",
    "agent.infer.model_features": "flockmq_agent.core.interfaces.features",
    "agent.interfaces.features": "flockmq_agent.core.interfaces.features",
    "agent.interfaces.sensor": "flockmq_agent.core.interfaces.sensor",
    "agent.learn.label_space": "flockmq_agent.optional.learning.label_space",
    "agent.messages": "flockmq_agent.contract.messages",
    "agent.sensors.capture": "flockmq_agent.optional.cameras.capture.reader",
    "agent.sensors.detections": "flockmq_agent.optional.cameras.detection.detections",
    "agent.sensors.lens": "flockmq_agent.optional.cameras.tracking.lens",
    "agent.sensors.opencv": "flockmq_agent.optional.cameras.capture.opencv",
    "agent.sensors.source": "flockmq_agent.optional.cameras.capture.source",
    "agent.sensors.tracks": "flockmq_agent.optional.cameras.tracking.tracker",
    "agent.shared_inference.messages": "flockmq_agent.optional.offloading.wire.messages",
    "agent.snapshot": "flockmq_agent.world.snapshot",
    "agent.together.messages": "flockmq_agent.optional.offloading.wire.messages",
    "broker.commits": "flockmq_broker.storage.store.commits",
    "broker.delivered": "flockmq_broker.topics.delivered",
    "broker.errors": "flockmq_broker.base.errors",
    "broker.hub": "flockmq_broker.optional.bridge.hubs.hub",
    "broker.link": "flockmq_broker.server.links.link",
    "broker.node": "flockmq_broker.node.node",
    "broker.secret_file": "flockmq_broker.base.files.secret_file",
    "broker.signing.model_envelope": "flockmq_broker.security.signing.model_envelope",
    "broker.topics": "flockmq_broker.topics.contract",
    "broker.trust": "flockmq_broker.security.trust",
    "broker.users": "flockmq_broker.security.users.users_file",
    "flockmq_agent.inference.learning.label_space": "flockmq_agent.optional.learning.label_space",
    "flockmq_agent.inference.learning.refit.messages": "flockmq_agent.optional.learning.refit.messages",
    "flockmq_agent.inference.offload.fleet_models": "flockmq_agent.optional.offloading.fleet_models",
    "flockmq_agent.inference.offload.wire.messages": "flockmq_agent.optional.offloading.wire.messages",
    # Factories that device.toml may name.
    "agent.forecast": "flockmq_agent.optional.junctions.forecast",
    "agent.infer.fields": "flockmq_agent.inference.local.field_inputs",
    "agent.junctions.trace": "flockmq_agent.optional.junctions.sensor",
    "agent.sensors.camera": "flockmq_agent.optional.cameras.sensor",
    "agent.sensors.mqtt": "flockmq_agent.sensors.mqtt.sensor",
    "agent.sensors.trace": "flockmq_agent.optional.junctions.sensor",
    "agent.traffic.trace": "flockmq_agent.optional.junctions.sensor",
    "examples.occupancy_features": "flockmq.examples.occupancy_features",
    "examples.parking_sensor": "flockmq.examples.parking_sensor",
    "flockmq_agent.sensors.camera.sensor": "flockmq_agent.optional.cameras.sensor",
    # Modules that defined a public name, which editors import from there.
    "agent.observer": "flockmq_agent.core.interfaces.observer",
    "agent.shared_inference.shared_models": "flockmq_agent.optional.offloading.fleet_models",
    "agent.world.changes": "flockmq_agent.world.changes",
    "agent.world.newest_readings": "flockmq_agent.world.values.newest_readings",
    "agent.world.snapshot": "flockmq_agent.world.snapshot",
    "agent.world.world": "flockmq_agent.world.reducer",
    "broker.calls.calls": "flockmq_broker.services.rpc.calls",
    "broker.links.link": "flockmq_broker.server.links.link",
    "broker.payload": "flockmq_broker.base.values.payload",
    "flockmq.messages": "flockmq_agent.core.program_api.messages",
    "flockmq_agent.world.view": "flockmq_agent.world.views.view",
    # A module that was renamed after its package had moved.
    "agent.payloads.counted": "flockmq_agent.contract.payloads.counters",
    # Modules that did not move with their package.
    "broker.mesh.clock": "flockmq_broker.mesh.clocks.clock",
    "broker.mesh.origin_clocks": "flockmq_broker.mesh.clocks.origin_clocks",
    "agent.junctions.summary": "flockmq_agent.core.optional_names.junctions",
    "agent.traffic.summary": "flockmq_agent.core.optional_names.junctions",
    "flockmq_agent.apps.traffic.summary": "flockmq_agent.core.optional_names.junctions",
}
"""The current module for each earlier one. `flockmq.agent.X` is looked up as `agent.X`, and likewise for `broker`."""

_FOLDERS: Final = {
    "agent.crdt": "flockmq_agent.world.crdt",
    "agent.infer.runtimes": "flockmq_agent.inference.engine.runtimes",
    "agent.junctions": "flockmq_agent.optional.junctions",
    "agent.payloads": "flockmq_agent.contract.payloads",
    "agent.traffic": "flockmq_agent.optional.junctions",
    "broker.mesh": "flockmq_broker.mesh",
    "flockmq_agent.apps.traffic": "flockmq_agent.optional.junctions",
}
"""Packages that moved as a whole: their modules keep their file names, unless `_ALIASES` says otherwise."""

_SPLIT: Final = {
    "agent.cli": ("flockmq_agent.cli.start",),
    "agent.config": ("flockmq_agent.core.config.device_config",),
    "agent.sensors.sensor": (
        "flockmq_agent.core.interfaces.sensor",
        "flockmq_agent.sensors.capabilities",
    ),
    "agent.world": ("flockmq_agent.world.reducer",),
    "broker.bridge": ("flockmq_broker.optional.bridge.connection",),
    "broker.calls": ("flockmq_broker.services.rpc.calls",),
    "broker.store": ("flockmq_broker.storage.store.state_store",),
}
"""Modules of release 0.1.0 that were split later, with the modules that define their names today."""


def current_name(module: str) -> str:
    """Return the current name of a module, such as one that device.toml names. Other names are returned unchanged."""
    earlier = _table_key(module)
    folder, _, file = earlier.rpartition(".")
    if earlier not in _ALIASES and folder in _FOLDERS:
        return f"{_FOLDERS[folder]}.{file}"
    return _ALIASES.get(earlier, module)


def install_aliases() -> None:
    """Make the earlier names importable. They are tried last, after every real module."""
    if _FINDER not in sys.meta_path:
        sys.meta_path.append(_FINDER)


def replace_shim(name: str) -> None:
    """Turn the installed module `agent` or `broker` into the program's own module of that name, or else into aliases.

    The program's own module may come later in `sys.path` than the shim; the folder of device.toml does.
    """
    shim = sys.modules[name]
    _SHIMS.add(shim.__file__)
    own_folders: list[str] = []
    for entry in sys.path:
        spec = PathFinder.find_spec(name, [entry])
        if spec is None or spec.origin in _SHIMS:
            continue
        if spec.loader is None:  # a folder without __init__.py: its modules and the aliases coexist
            own_folders += spec.submodule_search_locations or ()
            continue
        sys.modules[name] = module_from_spec(spec)
        spec.loader.exec_module(sys.modules[name])
        return
    shim.__path__ = own_folders
    _FINDER.roots |= {name, "examples"}


def _table_key(module: str) -> str:
    is_nested = module.startswith(("flockmq.agent", "flockmq.broker"))
    return module.removeprefix("flockmq.") if is_nested else module


def _is_package(earlier: str) -> bool:
    """Return whether an earlier name has submodules, or is made of several modules."""
    return any(f"{name}.".startswith(f"{earlier}.") for name in (*_FOLDERS, *_SPLIT)) or any(
        name.startswith(f"{earlier}.") for name in _ALIASES
    )


class _Package(ModuleType):
    """An earlier package. It is never the current package, whose submodules Python would then load a second time."""

    def __getattr__(self, name: str) -> Any:
        if not name.startswith("__"):
            for source in map(import_module, _SPLIT.get(_table_key(self.__name__), ())):
                if hasattr(source, name):
                    return getattr(source, name)
        raise AttributeError(f"module {self.__name__!r} has no attribute {name!r}")


class _AliasFinder:
    """The import system's finder and loader for earlier names.

    It derives from no class of `importlib.abc`, which takes 30 ms to import (measured).
    """

    def __init__(self) -> None:
        self.roots = {"flockmq", "flockmq_agent"}
        """Top-level names under which aliases are offered."""

    def find_spec(
        self, name: str, _path: Sequence[str] | None, _target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if name.partition(".")[0] not in self.roots:
            return None
        is_package = _is_package(_table_key(name))
        if not is_package and current_name(name) == name:
            return None
        loader: Any = self
        return ModuleSpec(name, loader, is_package=is_package)

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        return _Package(spec.name)

    def exec_module(self, module: ModuleType) -> None:
        """Replace the placeholder of an alias by its target; the import system returns what is in `sys.modules`."""
        if not hasattr(module, "__path__"):
            sys.modules[module.__name__] = import_module(current_name(module.__name__))

    def get_code(self, name: str) -> CodeType:
        """Return the code that `python -m` runs for an earlier name."""
        run = f"import runpy; runpy.run_module({current_name(name)!r}, run_name='__main__', alter_sys=True)"
        return compile(run, name, "exec")


_FINDER: Final = _AliasFinder()
_SHIMS: Final[set[str | None]] = set()
"""The files of the shims that have run. Two installations in `sys.path` would otherwise defer to each other forever."""
