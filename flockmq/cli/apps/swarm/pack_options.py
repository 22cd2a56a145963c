"""The options of `flockmq model pack` as the keys of a version's file, such as `drive-2.toml`."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Annotated, Any, Final, TypeAlias

import msgspec
from msgspec import Meta

from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.contract.text.typed_values import beside, exists, whole_numbers
from flockmq_agent.core.config.error_messages import ValidationExplainer

if TYPE_CHECKING:
    from pathlib import Path

CAMERA_KEYS: Final = ("format", "labels", "size")
"""The options that a camera's table gives for all versions of its detector."""
_PATHS: Final = ("labels", "cases", "examples")
_REPEATED: Final = ("state", "constant", "range", "base", "cut", "stage")

_Side: TypeAlias = Annotated[int, Meta(ge=1, le=4096)]
_Colours: TypeAlias = float | tuple[float, ...] | str
_Bound: TypeAlias = Annotated[float, Meta(ge=-1e30, le=1e30)]
_Fraction: TypeAlias = Annotated[float, Meta(ge=0, le=1)]
_Factor: TypeAlias = Annotated[float, Meta(ge=0, le=1e6)]


class PackOptions(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The options with which a version is packed. `flockmq model pack --help` explains them."""

    format: str = ""
    labels: str = ""
    size: tuple[_Side, _Side] | None = None
    mean: _Colours = ""
    deviation: _Colours = ""
    channels: str = ""
    softmax: bool = False
    length: Annotated[int, Meta(ge=1, le=4 * 1024 * 1024)] | None = None
    state: tuple[str, ...] = ()
    constant: tuple[str, ...] = ()
    range: tuple[str, ...] = ()
    cases: str = ""
    examples: str = ""
    features: str = ""
    base: tuple[str, ...] = ()
    cut: tuple[str, ...] = ()
    stage: tuple[str, ...] = ()
    task: str = ""
    low: _Bound = 0.0
    high: _Bound = 1.0
    seed: Annotated[int, Meta(ge=0)] = 1
    tolerance: Annotated[float, Meta(ge=0, le=1e30)] | None = None
    canary_share: _Fraction = 0.0
    health_window: Annotated[float, Meta(ge=0, le=86_400)] = 0.0
    error_share: _Fraction = 0.0
    latency_factor: _Factor = 3.0
    error_factor: _Factor = 1.1


def pack_options_of(table: dict[str, Any], file: Path) -> PackOptions:
    """Return the options in a file's table, with full paths. Keys may have dashes, as on the command line.

    Raises:
        ConfigError: A key is unknown or invalid, or names a file that does not exist.
    """
    keys = {key.replace("-", "_"): value for key, value in whole_numbers(table).items()}
    keys |= {key: [keys[key]] for key in _REPEATED if isinstance(keys.get(key), str)}
    if keys.get("range") == []:
        keys["range"] = ["none"]
    try:
        options = msgspec.convert(keys, PackOptions)
    except msgspec.ValidationError as error:
        mistake = ValidationExplainer(PackOptions, {}).explain(str(error))
        raise ConfigError(f"{file}: {mistake}") from None
    paths = {key: beside(file.parent, keys[key]) for key in _PATHS if keys.get(key)}
    for key, path in paths.items():
        if not exists(path):
            raise ConfigError(f'{file}: "{key}" refers to {path}, which does not exist')
    packages = {base: beside(file.parent, base) for base in options.base}
    return msgspec.structs.replace(
        options,
        base=tuple(str(path) if exists(path) else base for base, path in packages.items()),
        **{key: str(path) for key, path in paths.items()},
    )


def as_keys(message: str) -> str:
    """Return a message of `flockmq model pack` with its options spelt as keys."""
    message = re.sub(r"--size (\d+) (\d+)", r"size = [\1, \2]", message)
    message = re.sub(r"(?<=add )--softmax", "softmax = true", message)
    return re.sub(rf"--({'|'.join(PackOptions.__struct_fields__)})\b", r"\1", message)
