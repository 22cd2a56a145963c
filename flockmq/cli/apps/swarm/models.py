"""Finds the versions of the models that a swarm's settings name, and what each is packed with.

    drive-2.tflite, drive-2.onnx   version 2 of the model "drive"
    drive-2_edgetpu.tflite         the same version, compiled for an accelerator
    cases-2.toml, else cases.toml  its cases, if "drive" is the model of [model]
    drive-2.toml                   its options of `flockmq model pack`; a detector's replace those of its camera

A version may have any name. But a copy such as `drive-1-old.tflite` cannot be told from a version, so those that are
not numbers count as the lowest or highest only if there are no others.
"""

from __future__ import annotations

import re
from contextlib import suppress
from itertools import takewhile
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from msgspec.structs import replace

from flockmq.cli.apps.swarm.pack_options import CAMERA_KEYS, PackOptions, pack_options_of
from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.core.config.file import read_table
from flockmq_agent.core.config.paths import path_exists
from flockmq_agent.core.config.short_forms import is_camera
from flockmq_agent.core.config.swarm_folder import SETTINGS
from flockmq_agent.engine.model_kinds import COMPILED_KINDS, SOURCE_KINDS, Kind
from flockmq_broker.api.topics import is_id

if TYPE_CHECKING:
    from collections.abc import Collection

    from flockmq_agent.core.config.device_config import Config

CASES: Final = "cases.toml"
_SUFFIXES: Final = tuple(kind.traits.suffix for kind in Kind)
"""`_edgetpu.tflite` comes before `.tflite`, so the first suffix that fits is the whole one."""
_NUMBER: Final = re.compile(r"[vV]?\d+([._-]\d+)*[a-z]?")
"""Matches versions such as 2, v2, 1.10, 2b and 2027-01-03."""


class Version(NamedTuple):
    """A version of a model in the folder."""

    model: str
    name: str
    files: list[Path]

    @property
    def stem(self) -> str:
        """The name of its files without their suffixes, such as `drive-2`."""
        return f"{self.model}-{self.name}"

    @property
    def options_file(self) -> Path:
        """The file with its options, such as `drive-2.toml`, which need not exist."""
        return self.files[0].with_name(f"{self.stem}.toml")


def model_files(folder: Path) -> list[Path]:
    """Return the files that look like models, without hidden ones."""
    return sorted(file for file in folder.glob("[!.]*") if file.name.lower().endswith(_SUFFIXES))


class FolderModels:
    """The models in a folder. Their files are listed anew at each call, since the user saves them meanwhile.

    Args:
        folder: The swarm's folder.
        config: The settings of any of its rovers.
        named_files: The files that the settings name by their paths, and which need not be versions.
    """

    def __init__(self, folder: Path, config: Config, named_files: Collection[Path]) -> None:
        self._folder = folder
        self._named_files = named_files
        self.cameras = _cameras_by_detector(config)
        """By detector: the tables of the cameras that name it."""
        self.site = config.site
        self.main = config.model.name if config.model else ""
        """The model of `[model]`; empty if there is none."""
        self.input_keys = list(config.model.inputs) if config.model else []
        """The inputs of that model which the config file feeds."""
        self.uses_offloading = config.uses_offloading
        self.picture_keys = list(config.model.picture_inputs) if config.model else []
        """The inputs of that model which take pictures."""
        ask = config.ask
        own_detectors = (
            name
            for name, cameras in self.cameras.items()
            if not (config.uses_offloading or all(camera.get("model") for camera in cameras))
        )
        self.required = _distinct(*own_detectors, self.main)
        """The models without which a rover cannot work. Detectors come first, so that it sees before it drives."""
        shared = config.share.models if config.share else ()
        whole_models = (name for name in shared if "/" not in name)  # stages are cut by hand
        self.on_rovers = _distinct(*self.required, *whole_models, ask.gate if ask else None)
        """The models that every rover runs. Those that are not required may be packed and published by hand."""
        advisers = (ask.teacher, *ask.experts) if ask else ()
        self._names = _distinct(*self.on_rovers, *self.cameras, *advisers)

    def versions(self) -> list[Version]:
        """Return the versions of all models, beginning with the lowest."""
        files = {file.name: file for file in model_files(self._folder)}
        versions = []
        for stem in {_stem_of(name) for name in files}:
            model = self._model_of(stem)
            sources = [kind for kind in SOURCE_KINDS if stem + kind.traits.suffix in files]
            compiled = [kind for kind in COMPILED_KINDS if kind.traits.source in sources]
            if model and sources:
                names = {stem + kind.traits.suffix for kind in (*sources, *compiled)}
                own_files = [file for name, file in files.items() if name in names]
                versions.append(Version(model, stem.removeprefix(f"{model}-"), own_files))
        return sorted(versions, key=lambda version: (numbers_in(version.name), version.stem))

    def numbered(self, model: str) -> list[Version]:
        """Return a model's versions that are numbers, or else all its versions, beginning with the lowest."""
        versions = [version for version in self.versions() if version.model == model]
        return [version for version in versions if _NUMBER.fullmatch(version.name)] or versions

    def lowest(self, model: str) -> Version:
        """Return the version with which a swarm begins. Raises `ConfigError` if there is none."""
        if versions := self.numbered(model):
            return versions[0]
        raise self._missing(model, f"{model}-1")

    def find(self, text: str) -> Version:
        """Return the version that a user means by `detect-2`, by one of its files, or for `[model]` by `2`.

        Raises:
            ConfigError: There is no such version.
        """
        path = Path(text)
        stem = _stem_of(path.name if path.parent.resolve() == self._folder else text)
        versions = {version.stem: version for version in self.versions()}
        if version := versions.get(f"{self.main}-{stem}") or versions.get(stem):
            return version
        if model := self._model_of(stem):
            raise self._missing(model, stem)
        if self.main and _NUMBER.fullmatch(stem):
            raise self._missing(self.main, f"{self.main}-{stem}")
        raise ConfigError(
            f'"{text}" is not a version of any model in {self._folder / SETTINGS}; '
            f"the folder has {', '.join(sorted(versions)) or 'none'}"
        )

    def misnamed(self) -> list[str]:
        """Return a sentence about each file of a model or of its options whose name does not fit."""
        version_of = {file: version for version in self.versions() for file in version.files}
        sentences = []
        for file in model_files(self._folder):
            if file in self._named_files:
                continue
            if (version := version_of.get(file)) is None:
                sentences.append(f"{file.name} is left out, since {self._why_left_out(file)}")
            elif version not in self.numbered(version.model):
                sentences.append(
                    f"{file.name} is published only if you specify it, since its version is not a number; "
                    f"the form is NAME-VERSION{file.suffix}, such as {version.model}-2{file.suffix}"
                )
        used = {*self._named_files, *(version.options_file for version in version_of.values())}
        return sentences + [
            f"{file.name} is not used, since it is not called NAME-VERSION.toml after a version in the folder"
            for file in sorted(self._folder.glob("[!.]*"))
            if file not in used and self._looks_like_options(file.name)
        ]

    def pack_options(self, version: Version, *, is_bare: bool = False) -> PackOptions:
        """Return the options in a version's own file, and for the rest those of the cameras that name its model.

        Args:
            version: The version.
            is_bare: Whether to leave its own file out.

        Raises:
            ConfigError: A key is invalid, or two cameras disagree.
        """
        file = version.options_file
        has_file = not is_bare and path_exists(file)
        table = read_table(file, "a version's options", "save it again") if has_file else {}
        pack_options_of(table, file)  # an error in it must name this file
        cameras = self.cameras.get(version.model, [])
        for key in CAMERA_KEYS:
            values = [camera[key] for camera in cameras if key in camera]
            if key in table or not values:
                continue
            if any(value != values[0] for value in values):
                raise ConfigError(
                    f'the cameras with detector = "{version.model}" differ in "{key}"; '
                    f"make them agree, or write that key into {file}"
                )
            table[key] = values[0]
        options = pack_options_of(table, self._folder / SETTINGS)
        return replace(
            options,
            format=options.format or ("ssd" if cameras else ""),
            cases=options.cases or self._cases(version),
        )

    def ranges_before(self, version: Version) -> tuple[str, ...]:
        """Return `range` of the nearest lower version that has this key, and whose options can be read."""
        lower = takewhile(lambda each: each.stem != version.stem, self.versions())
        for earlier in reversed([each for each in lower if each.model == version.model]):
            with suppress(ConfigError):
                if ranges := self.pack_options(earlier).range:
                    return ranges
        return ()

    def _cases(self, version: Version) -> str:
        """Return the path of a version's own cases, or else of the common ones; empty if there are none.

        A version with a new input needs cases of its own, since earlier versions could not run those that name it.
        """
        names = (f"cases-{version.name}.toml", CASES) if version.model == self.main else ()
        return str(next(filter(path_exists, (self._folder / name for name in names)), ""))

    def _looks_like_options(self, name: str) -> bool:
        """Return whether a user may have meant a file for a version, as `drive.toml` or `drive_2.toml.txt`."""
        stems = "|".join((*self._names, r"(?!cases).+-\d+"))
        pattern = rf"({stems})([\W_\d].*)?\.toml(\.txt)?"
        return name not in {SETTINGS, CASES} and bool(re.fullmatch(pattern, name.lower()))

    def _model_of(self, stem: str) -> str:
        """Return the model with whose name a stem begins, or "". `drive-eyes-1` is rather of drive-eyes than drive."""
        fitting = (name for name in self._names if re.fullmatch(f"{name}-.+", stem))
        return max(fitting, key=len, default="")

    def _why_left_out(self, file: Path) -> str:
        if not self._names:
            return f"{SETTINGS} specifies no model"
        stem = _stem_of(file.name)
        for kind in COMPILED_KINDS:
            if self._model_of(stem) and file.name == stem + kind.traits.suffix:
                source = stem + Kind(kind.traits.source).traits.suffix
                return f"the folder does not contain {source}, from which it was compiled"
        suffix = next(filter(file.name.lower().endswith, _SUFFIXES))
        examples = " or ".join(f"{name}-2{suffix}" for name in self._names)
        return (
            f"it is not called NAME-VERSION{suffix} after a model of {SETTINGS}, such as {examples}"
        )

    def _missing(self, model: str, stem: str) -> ConfigError:
        files = " or ".join(stem + kind.traits.suffix for kind in SOURCE_KINDS)
        return ConfigError(
            f'{self._folder} has no {files}; save the model "{model}" of {SETTINGS} under that name'
        )


def _cameras_by_detector(config: Config) -> dict[str, list[dict[str, Any]]]:
    """Return the options of the cameras that name each published detector."""
    cameras: dict[str, list[dict[str, Any]]] = {}
    for sensor in config.sensors:
        detector = sensor.options.get("detector")
        if is_camera(sensor) and isinstance(detector, str) and is_id(detector):
            cameras.setdefault(detector, []).append(sensor.options)
    return cameras


def _distinct(*names: str | None) -> tuple[str, ...]:
    return tuple(dict.fromkeys(filter(None, names)))


def _stem_of(name: str) -> str:
    return name.removesuffix(next(filter(name.endswith, _SUFFIXES), ""))


def numbers_in(name: str) -> list[int]:
    """Return the numbers in a version's name, which sort 2 before 10."""
    return [int(digits) for digits in re.findall(r"\d+", name)]
