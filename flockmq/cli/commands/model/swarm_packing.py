"""Packs a version from a swarm's folder, with the options in its NAME-VERSION.toml."""

from __future__ import annotations

import re
from pathlib import Path
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from flockmq.cli.apps.swarm.pack_options import CAMERA_KEYS, PackOptions, as_keys
from flockmq.cli.commands.model.model_options import (
    parse_model_options,
)
from flockmq.cli.commands.model.pack import pack
from flockmq.cli.commands.model.packing_options import DetectorOptions, ExampleOptions, FolderUse
from flockmq.cli.output.runtime_output import without_info_lines
from flockmq.cli.output.text import print_line
from flockmq.models.packing.builder import VersionDescription, load, read_models
from flockmq.models.packing.case_file import read_cases
from flockmq_agent.contract.errors import ConfigError, ModelUnusable
from flockmq_agent.core.config.paths import path_exists
from flockmq_agent.core.config.swarm_folder import SETTINGS
from flockmq_agent.engine.model_kinds import SOURCE_KINDS, kind_of
from flockmq_agent.engine.tensors.image_input import picture_layout
from flockmq_agent.engine.tensors.named_arrays import match_keys
from flockmq_agent.models.manifest import RolloutPolicy

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from flockmq.cli.apps.swarm.models import FolderModels, Version
    from flockmq_agent.core.interfaces.backend import TensorInfo
    from flockmq_agent.models.manifest import Draft

    Tolerates = Callable[[Draft, set[str]], bool]

BYTES_SCALE_MIN: Final = 0.5
"""The least step of a quantised input whose numbers are the pixels themselves. Scaled pixels have steps below 0.03."""


def pack_version(
    models: FolderModels, version: Version, package: Path, tolerates: Tolerates = lambda *_: False
) -> None:
    """Create the package of a version. `DetectorOptions` explains `tolerates`.

    Raises:
        AgentError: The version cannot be packed. The message says which key to write where.
    """
    pack_with(models, version, models.pack_options(version), package, tolerates)


def pack_with(
    models: FolderModels,
    version: Version,
    options: PackOptions,
    package: Path,
    tolerates: Tolerates = lambda *_: False,
) -> None:
    """Create the package of a version with these options. Raises AgentError."""
    named = (Path(path) for path in (options.labels, options.cases) if path)
    files = *version.files, version.options_file, *named
    names = ", ".join(file.name for file in files if path_exists(file))
    print_line(f"packing version {version.name} of {version.model} from {names}")
    picture_keys = models.picture_keys if version.model == models.main else ()
    own_keys = _own_keys(models, version)
    if picture_keys or options.size or _scales_pixels(options):
        options = _fitted(options, version, picture_keys)
    detector = DetectorOptions(
        options.format, _path(options.labels), options.size, tolerates, own_keys
    )
    fed_inputs = models.input_keys if version.model == models.main else ()
    folder = FolderUse(fed_inputs, models.uses_offloading, models.ranges_before(version))
    try:
        _pack(version, options, detector, folder, package)
    except ModelUnusable as error:
        problem = as_keys(str(error))
        if options.format and re.search(r"\b(format|labels|size)\b", problem):
            problem += (
                f"; you can set format, labels and size in the camera's section of {SETTINGS}, "
                f"or in {version.options_file.name} for this version only"
            )
        elif problem != str(error):
            problem += f"; these options are keys of {version.options_file.name}"
        raise ModelUnusable(problem) from None


def _own_keys(models: FolderModels, version: Version) -> tuple[str, ...]:
    """Return the keys of a camera that a detector's own file replaces."""
    if version.model not in models.cameras:
        return ()
    try:
        own, bare = (models.pack_options(version, is_bare=each) for each in (False, True))
    except ConfigError:  # the cameras differ
        return CAMERA_KEYS
    return tuple(key for key in CAMERA_KEYS if getattr(own, key) != getattr(bare, key))


def _pack(
    version: Version,
    options: PackOptions,
    detector: DetectorOptions,
    folder: FolderUse,
    package: Path,
) -> None:
    rollout = RolloutPolicy(
        canary_share=options.canary_share,
        health_window_s=options.health_window,
        error_share_max=options.error_share,
        latency_factor_max=options.latency_factor,
        error_factor_max=options.error_factor,
    )
    mean, deviation = _typed(options.mean), _typed(options.deviation)
    description = VersionDescription(
        version.model, version.name, options.task or version.model, rollout,
        options.low, options.high, options.seed, options.tolerance,
        read_cases(Path(options.cases)) if options.cases else (),
        parse_model_options(options.state, options.constant, mean, deviation, options.channels),
    )  # fmt: skip
    pack(
        version.files, description, package, options.base, options.cut, options.stage, detector,
        ExampleOptions(_path(options.examples), options.features),
        options.length, softmax=options.softmax, ranges=options.range, folder=folder,
    )  # fmt: skip


def _fitted(options: PackOptions, version: Version, picture_keys: Sequence[str]) -> PackOptions:
    """Return the options without those that the model's picture does not need, and name them.

    Raises:
        ModelUnusable: The rovers would refuse the version, since nothing says how its picture is scaled.
    """
    inputs = _inputs_of(version)
    fed = match_keys(picture_keys, [tensor.name for tensor in inputs]).values()
    for tensor in inputs:
        layout = picture_layout(tensor)
        if layout is None or (picture_keys and tensor.name not in fed):
            continue
        size = layout.width, layout.height
        if options.size not in {None, size}:
            print_line(f"warning: size is not used, since {version.stem} takes only {list(size)}")
        if _scales_pixels(options) and _takes_bytes(tensor) and not options.format:
            print_line(
                f"warning: mean and deviation in {version.options_file.name} are not used, since {tensor.name} "
                "takes pixels from 0 to 255 as they are; remove them"
            )
            options = replace(options, mean="", deviation="")
        if tensor.name in fed and tensor.dtype != "uint8" and not _scales_pixels(options):
            raise ModelUnusable(
                f"{version.stem} takes an image as {tensor.dtype}, so specify in {version.options_file.name} how "
                "the pixels were scaled in training; for values from 0 to 1, that is mean = 0 and deviation = 255"
            )
        return replace(options, size=None)
    return options


def _inputs_of(version: Version) -> Sequence[TensorInfo]:
    """Return the inputs of a version; none if it runs only with options, or not at all, which `pack` explains."""
    try:
        files = {kind_of(data): data for _, data in read_models(version.files)}
        kind = next(filter(files.__contains__, SOURCE_KINDS), None)
        with without_info_lines():
            return () if kind is None else load(files[kind], version.stem, kind).inputs
    except ModelUnusable:
        return ()


def _takes_bytes(tensor: TensorInfo) -> bool:
    is_scaled = tensor.zero_point or 0 < tensor.scale < BYTES_SCALE_MIN
    return tensor.dtype == "uint8" and not is_scaled


def _scales_pixels(options: PackOptions) -> bool:
    return (options.mean, options.deviation) != ("", "")


def _typed(colours: float | tuple[float, ...] | str) -> str:
    """Return a value of `mean` or `deviation` as it is typed on the command line."""
    return str(list(colours) if isinstance(colours, tuple) else colours)


def _path(text: str) -> Path | None:
    return Path(text) if text else None
