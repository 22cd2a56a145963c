"""Parses `[model.inputs]` into the sources of each input. `field_inputs.py` describes them, and reads their values."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeAlias

from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.core.config.tables.inputs import (
    ConstantInput,
    NamedInput,
    SamplesInput,
    WindowInput,
    is_picture_table,
    lacks_picture_source,
)
from flockmq_agent.inference.local.floor_inputs import (
    FloorSource,
    FloorValue,
    read_floor_table,
)
from flockmq_agent.inference.local.local_topics import LOCAL, parse_local_path
from flockmq_agent.inference.local.picture_input import PictureSource
from flockmq_agent.inference.local.windows import (
    SAMPLES_MAX,
    VALUES_MAX,
    LastReadings,
    ResampledReadings,
    SampleWindow,
    Window,
    topic_suffix_of,
)
from flockmq_agent.world.values.paths import (
    DEVICE,
    ValuePath,
    ValuePathError,
    parse_path,
)

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence


PATHS_MAX: Final = 1_000
"""Maximum number of paths over all inputs; longer vectors must come as an array under one path. An estimate."""
STEP_S_MAX: Final = 86_400
EXAMPLE: Final = 'inputs = { float_input = ["sensor/pump/motor/rms"] }'
WINDOW_EXAMPLE: Final = '{ last = 64, of = ["sensor/pump/motor/rms"] }'
NAMES_EXAMPLE: Final = '{ of = "sensor/hall/window/contact", on = "closed", off = "open" }'


class LatestValue(NamedTuple):
    """Input source that yields the latest value at a path."""

    path: ValuePath
    names: tuple[str, ...] = ()
    """Strings that replace false and true; empty to keep the booleans."""


InputSource: TypeAlias = LatestValue | Window | FloorSource | PictureSource | float | str
"""A source of values for one input: the latest value at a path, a window, the floor, a picture, or a constant."""


def paths_in(inputs: Mapping[str, Sequence[InputSource]]) -> Iterator[ValuePath]:
    """Yield every value path that the inputs read, including the paths of sliding windows."""
    for parts in inputs.values():
        for part in parts:
            if isinstance(part, Window):
                yield from part.paths
            elif isinstance(part, LatestValue):
                yield part.path


def floor_sources(
    inputs: Mapping[str, Sequence[InputSource]],
) -> Iterator[tuple[str, FloorSource]]:
    """Yield each source that comes from the floor, with the name of its input."""
    for name, parts in inputs.items():
        for part in parts:
            if isinstance(part, FloorSource):
                yield name, part


def read_inputs(
    device: str, options: Mapping[str, Any], *, needs_trigger: bool
) -> dict[str, list[InputSource]]:
    """Return the sources of each of the `inputs` in the options. With `needs_trigger`, constants alone are an error.

    Raises:
        ConfigError: An option is invalid.
    """
    unknown = [name for name in options if name != "inputs"]
    if unknown:
        raise ConfigError(f"[model.options]: {unknown[0]} is unknown; write {EXAMPLE}")
    inputs = options.get("inputs")
    if not isinstance(inputs, dict) or not inputs:
        raise ConfigError(f"[model]: inputs lists none of the model's inputs; write {EXAMPLE}")
    listed = {
        name: [
            _for_device(part, device) for part in (parts if isinstance(parts, list) else [parts])
        ]
        for name, parts in inputs.items()
    }
    pictures = [name for name, parts in listed.items() if any(map(is_picture_table, parts))]
    if len(pictures) > 1 or any(isinstance(inputs[name], list) for name in pictures):
        raise ConfigError(
            f"[model]: inputs.{pictures[-1]}: a model accepts only one image, and it must not be inside a list"
        )
    windows = sum(_is_window(part) for parts in listed.values() for part in parts)
    values_max = VALUES_MAX // max(1, windows)
    read = {name: _read_parts(name, parts, values_max) for name, parts in listed.items()}
    count = len(list(paths_in(read)))
    if count > PATHS_MAX:
        raise ConfigError(
            f"[model]: inputs has {count} paths, and the limit is {PATHS_MAX}; publish the values as an array, "
            "and use its path"
        )
    if needs_trigger and not count and not pictures and not any(floor_sources(read)):
        raise ConfigError(
            "[model]: inputs has only fixed values, so the model would never run; add a path such as "
            '"sensor/pump/motor/rms"'
        )
    return read


def _for_device(part: Any, device: str) -> Any:
    """Return an input source with a device's id in place of `{device}`, in its paths and its constant."""
    if isinstance(part, dict):
        return part | {key: _for_device(part[key], device) for key in part.keys() & {"of", "value"}}
    if isinstance(part, list):
        return [_for_device(element, device) for element in part]
    return part.replace(DEVICE, device) if isinstance(part, str) else part


def _is_window(part: object) -> bool:
    return isinstance(part, dict) and ("last" in part or "samples" in part)


def _read_parts(name: str, parts: list[Any], values_max: int) -> list[InputSource]:
    """Parse the sources of one input. Raises ConfigError."""
    setting = f"[model]: inputs.{name}"
    are_valid = all(isinstance(part, str | dict) for part in parts)
    if not parts or not are_valid:
        raise ConfigError(
            f'{setting} is not a list of paths; write {name} = ["sensor/DEVICE/NAME/FIELD"], '
            f"or {name} = {{ value = 21.5 }}"
        )
    return [
        _source_at(_read_path(setting, part))
        if isinstance(part, str)
        else _read_table(name, part, values_max)
        for part in parts
    ]


def _source_at(path: ValuePath) -> LatestValue | FloorValue:
    field = path.floor_field
    return LatestValue(path) if field is None else FloorValue(path.name, field)


def _read_path(setting: str, text: str, *, may_be_local: bool = False) -> ValuePath:
    """Parse a path that must select a single value. Raises ConfigError."""
    is_local = text.startswith(LOCAL)
    if is_local and not may_be_local:
        raise ConfigError(
            f"{setting}: only an input with `samples` can read {text:.64}; publish it below sensor/"
        )
    try:
        path = parse_local_path(text) if is_local else parse_path(text)
    except ValuePathError as error:
        raise ConfigError(f"{setting}: {error}") from None
    if path.has_wildcard:
        raise ConfigError(
            f"{setting}: {path} may match several values; write a name in place of each +, or combine them, as in "
            f"mean({path})"
        )
    return path


def _read_window_path(setting: str, text: str, *, may_be_local: bool = False) -> ValuePath:
    """Parse a path whose messages can feed a window. Raises ConfigError."""
    path = _read_path(setting, text, may_be_local=may_be_local)
    if path.is_fleet_value:
        raise ConfigError(f"{setting}: {path} has no history; list it outside the window")
    return path


def _read_table(name: str, table: dict[str, Any], values_max: int) -> InputSource:
    """Parse an input source that is written as a TOML table. Raises ConfigError."""
    setting = f"[model]: inputs.{name}"
    if "nearest" in table or "grid" in table:
        return read_floor_table(setting, table)
    if is_picture_table(table):
        return PictureSource(name, table)
    if "samples" in table:
        _check_keys(setting, table, *SamplesInput.__struct_fields__)
        if not isinstance(table.get("of"), str):
            raise ConfigError(
                f'{setting}: the key `of` must be a single path; write of = "sensor/pi/mic/pcm"'
            )
        samples = _read_count(setting, table, "samples")
        step = _read_count(setting, table, "step") or samples
        path = _read_window_path(setting, table["of"], may_be_local=True)
        return SampleWindow(f"inputs.{name}", path, samples, step)
    if _is_window(table):
        _check_keys(setting, table, *WindowInput.__struct_fields__)
        return _read_window(f"inputs.{name}", setting, table, values_max)
    if "of" in table:
        _check_keys(setting, table, *NamedInput.__struct_fields__)
        names = _read_names(setting, table)
        if not names or not isinstance(table["of"], str):
            raise ConfigError(
                f"{setting}: add `last` (the number of readings), or `on` and `off` (the texts for true and false), "
                f"as in {NAMES_EXAMPLE}"
            )
        return LatestValue(_read_path(setting, table["of"]), names)
    if "value" not in table and lacks_picture_source(table):
        raise ConfigError(
            f'{setting}: the key "camera" is missing; write camera = 0 for a USB camera, camera = "picamera" for a '
            'Pi\'s ribbon camera, camera = "drive.mp4" for a video, or pictures = "local/photo" for a topic'
        )
    _check_keys(setting, table, *ConstantInput.__struct_fields__)
    value = table["value"]
    if isinstance(value, str):
        return value
    if not isinstance(value, int | float) or not math.isfinite(value):
        raise ConfigError(f"{setting}: value is {value!r:.40}; write a number or a text")
    return float(value)


def _check_keys(setting: str, table: dict[str, Any], *valid_keys: str) -> None:
    """Raise ConfigError if a table is empty or has a key that is not in `valid_keys`."""
    unknown = next((key for key in table if key not in valid_keys), None)
    if unknown is not None or not table:
        what = f"{unknown} is unknown" if table else "it is empty"
        raise ConfigError(
            f"{setting}: {what}; write {{ value = 21.5 }}, {{ camera = 0 }} or {WINDOW_EXAMPLE}"
        )


def _read_names(setting: str, table: dict[str, Any]) -> tuple[str, ...]:
    """Parse `off` and `on`, the names of false and true; empty if both are absent. Raises ConfigError."""
    names = [table.get("off"), table.get("on")]
    if names == [None, None]:
        return ()
    if not all(isinstance(name, str) for name in names):
        raise ConfigError(f"{setting}: `on` and `off` must both be text; write {NAMES_EXAMPLE}")
    return tuple(map(str, names))


def _read_count(setting: str, table: dict[str, Any], key: str) -> int:
    """Parse `samples` or `step`; 0 if the key is absent. Raises ConfigError."""
    if key not in table:
        return 0
    value = table[key]
    if type(value) not in {int, float} or not 1 <= value <= SAMPLES_MAX or value != int(value):
        raise ConfigError(
            f"{setting}: {key} is {value!r:.40}; write a whole number from 1 to {SAMPLES_MAX}"
        )
    return int(value)


def _read_window(shown: str, setting: str, table: dict[str, Any], values_max: int) -> Window:
    """Parse a sliding window. Raises ConfigError."""
    names = _read_names(setting, table)
    last, of, every_s = table["last"], table.get("of"), table.get("every_s")
    paths = [of] if isinstance(of, str) else of
    if not isinstance(paths, list) or not paths or not all(isinstance(path, str) for path in paths):
        raise ConfigError(f"{setting}: the key `of` lists no values; write {WINDOW_EXAMPLE}")
    read = [_read_window_path(setting, path) for path in paths]
    most = values_max // len(read)
    is_number = isinstance(last, int | float) and not isinstance(last, bool)
    if not is_number or not 1 <= last <= most or last != int(last):
        raise ConfigError(
            f"{setting}: `last` is {last!r:.40}; write how many readings the model takes, from 1 to {most}"
        )
    step = _read_count(setting, table, "step")
    if every_s is None:
        if len({topic_suffix_of(path) for path in read}) > 1:
            raise ConfigError(
                f"{setting}: {read[0]} and the other paths arrive in different messages; add every_s, the seconds "
                "between two rows, such as every_s = 1"
            )
        if read[0].kind in {"count", "floor"}:
            what = "a total" if read[0].kind == "count" else "a value of the floor"
            raise ConfigError(
                f"{setting}: {read[0]} is {what}, not a reading; add every_s, the seconds between two rows"
            )
        return LastReadings(shown, read, int(last), values_max, names, step)
    is_number = isinstance(every_s, int | float) and not isinstance(every_s, bool)
    if not is_number or not 0.001 <= every_s <= STEP_S_MAX:
        raise ConfigError(
            f"{setting}: every_s is {every_s!r:.40}; write seconds from 0.001 to {STEP_S_MAX}, or leave it out"
        )
    return ResampledReadings(
        shown, read, int(last), values_max, names, step, every_ns=int(every_s * 1e9)
    )
