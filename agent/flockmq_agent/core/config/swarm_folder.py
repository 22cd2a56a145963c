"""Adds the settings of a swarm's folder, which `swarm` in device.toml names, to those of one device.

The folder's rover.toml is the same file that Compose and the demo use. Tables are merged key by key, and arrays of
tables are joined, but two `[[sensor]]` of one name are merged. Where both files have a value, device.toml wins.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any, Final, NamedTuple

from flockmq_agent.contract.text.typed_values import exists
from flockmq_agent.core.config.default_ports import replaced_by
from flockmq_agent.core.config.file import read_table
from flockmq_agent.core.config.normalisation import is_path_key, missing_files

SETTINGS: Final = "rover.toml"
_OF_THE_MACHINE: Final = frozenset({"state", "tls.identity", "http.host"})
"""The keys with which rover.toml describes a container. They are not taken over."""
_IN_COMPOSE: Final = "/swarm/"
"""Where Compose mounts the folder."""
_WITH_OPTIONS: Final = ("sensor.", "model.", "broker.plugins.")
"""The tables with options of factories and plugins, in which any key may name a file."""


class Merged(NamedTuple):
    """The settings of both files."""

    table: dict[str, Any]
    overridden: dict[str, tuple[Any, Any]]
    """By dotted key: the value of device.toml, and the different one of rover.toml."""


def merge_swarm(own: dict[str, Any], folder: Path, own_folder: Path = Path()) -> Merged:
    """Merge the contents of the device.toml in `own_folder` with the rover.toml in `folder`.

    Raises:
        ConfigError: rover.toml cannot be read, or is not TOML.
    """
    read = read_table(folder / SETTINGS, advice="correct or remove `swarm` in device.toml")
    shared = _for_this_machine(read, "", folder)
    _expect_files_in(folder, shared, own_folder)
    replaced = replaced_by(shared, own)
    overridden = {}

    def merge(ours: Any, theirs: Any, key: str) -> Any:
        if isinstance(ours, dict) and isinstance(theirs, dict):
            common = (name for name in ours if name in theirs)
            merged = {name: merge(ours[name], theirs[name], _below(key, name)) for name in common}
            return theirs | ours | merged
        if _is_array_of_tables(ours) and _is_array_of_tables(theirs):
            others = [entry for entry in theirs if entry not in ours]
            if key == "sensor":
                # An override keeps the folder's order, in which cameras get an Edge TPU.
                ours = list(ours)
                others = [
                    merge(_pop_namesake(ours, entry), entry, f"sensor.{entry.get('name')}")
                    for entry in others
                ]
            return ours + others
        if ours != theirs:
            overridden[key] = ours, theirs
        return ours

    own_values = {name: value for name, value in own.items() if name not in replaced}
    return Merged(merge(own_values, shared, ""), overridden)


def config_files(*, has_swarm_folder: bool) -> str:
    """Name the files in which the user configures a device, for messages."""
    return f"{SETTINGS} or device.toml" if has_swarm_folder else "device.toml"


def _pop_namesake(sensors: list[dict[str, Any]], sensor: dict[str, Any]) -> dict[str, Any]:
    """Remove and return the first of `sensors` that has the name of `sensor`; an empty table if none has."""
    name, names = sensor.get("name"), [other.get("name") for other in sensors]
    return sensors.pop(names.index(name)) if name and name in names else {}


def _expect_files_in(folder: Path, settings: dict[str, Any], own_folder: Path) -> None:
    """Resolve the paths that name no file, such as those with `{device}`, against the swarm's folder."""
    for entry, key in missing_files(settings, own_folder):
        entry[key] = str(folder / entry[key].removeprefix(_IN_COMPOSE))


def _for_this_machine(value: Any, key: str, folder: Path) -> Any:
    """Return a value of rover.toml without the container's keys, and with full paths for the folder's files."""
    if isinstance(value, dict):
        return {
            name: _for_this_machine(child, _below(key, name), folder)
            for name, child in value.items()
            if _below(key, name) not in _OF_THE_MACHINE
        }
    if isinstance(value, list):
        return [_for_this_machine(child, key, folder) for child in value]
    if isinstance(value, str) and value:
        name = value.removeprefix(_IN_COMPOSE)
        is_file_option = key.startswith(_WITH_OPTIONS) and (name != value or Path(name).suffix)
        if (is_file_option or is_path_key(key.rpartition(".")[2])) and exists(folder / name):
            return str(folder / name)
    return value


def _below(key: str, name: str) -> str:
    return f"{key}.{name}" if key else name


def _is_array_of_tables(value: Any) -> bool:
    return (
        isinstance(value, list) and bool(value) and all(isinstance(entry, dict) for entry in value)
    )
