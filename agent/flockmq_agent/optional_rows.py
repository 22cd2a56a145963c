"""The types of the rows in `optional_table.py`.

Their conditions take `Any`, because `Config` and `PartContext` are in a higher layer, which itself reads the table.
"""

from __future__ import annotations

from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from flockmq_agent.contract.errors import ConfigError

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping


class OptionalPart(NamedTuple):
    """A part that starts right after the part named in `after`, if its condition holds for the `PartContext`."""

    name: str
    import_path: str
    after: str
    is_needed: Callable[[Any], object] = lambda _: True
    has_only_routes: bool = False
    """Whether the part only adds HTTP routes. It is then created for the first HTTP client, and never started."""


class OptionalCommand(NamedTuple):
    """A command of the typer `app` in `module`, or that whole app as a group. `--help` lists it below `after`."""

    name: str
    module: str
    after: str
    parent: str = ""
    """The essential group that has the command, such as `model`."""
    is_group: bool = False


class OptionalFeature(NamedTuple):
    """A row of `FEATURES`. Its modules are named relative to its folder."""

    folder: str
    keys: Mapping[str, Callable[[Any], object]] = {}
    """The tables and keys of device.toml that need the feature, each with its condition on the `Config`."""
    parts: tuple[OptionalPart, ...] = ()
    commands: tuple[OptionalCommand, ...] = ()
    hooks: Mapping[str, str] = {}
    """`module:name` of each object that the essential code asks for with `load_hook` or `load_hooks`."""
    factories: Mapping[str, tuple[str, ...]] = {}
    """The factories of sensors and model inputs, each with those of its options that are paths."""
    sensor_keys: Mapping[str, str] = {}
    """The keys of `[sensor]` that select one of these factories, with its released name, which stored hashes cover."""
    package: str = "flockmq_agent"
    """The package whose `optional/` has the folder."""

    @property
    def path(self) -> Path:
        """The feature's folder."""
        return Path(import_module(self.package).__path__[0], "optional", self.folder)

    @property
    def is_installed(self) -> bool:
        """Whether this installation has the feature."""
        return (self.path / "__init__.py").is_file()

    def full_name(self, name: str) -> str:
        """Return the absolute form of `module` or `module:name`."""
        return f"{self.package}.optional.{self.folder}.{name}"

    def require(self, asked_by: str) -> None:
        """Raise a `ConfigError` that begins with `asked_by` if the feature is not installed."""
        if not self.is_installed:
            raise ConfigError(
                f"{asked_by} needs the optional feature {self.package}/optional/{self.folder}, which is missing from "
                "this installation; install the complete flockmq package to use it"
            )

    def load(self, name: str) -> Any:
        """Import `module:name`."""
        module, _, attribute = self.full_name(name).partition(":")
        return getattr(import_module(module), attribute)
