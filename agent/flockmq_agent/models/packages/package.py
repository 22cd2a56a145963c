"""Reads and writes packages: folders with one model version each, written by `flockmq model pack`.

`package.json` contains the draft of the manifest, and the name of each file: variants, deltas, stages and
labels. It is written last, so an incomplete folder has none.

Later releases must read all packages and manifests of this form.
"""

from __future__ import annotations

import contextlib
import re
from typing import TYPE_CHECKING, Annotated, Final, TypeAlias

import msgspec
from msgspec import Meta

from flockmq_agent.contract.errors import ModelMissing, ModelUnusable
from flockmq_agent.contract.limits import AT_MS_MAX
from flockmq_agent.contract.payloads.base import Sha256
from flockmq_agent.engine.model_kinds import Kind  # noqa: TC001 - msgspec reads the annotations
from flockmq_agent.models.file_digests import read_model, sha256_of
from flockmq_agent.models.manifest import (
    MANIFEST_BYTES_MAX,
    Draft,
    InvalidManifestError,
    encode_manifest,
    manifest_from_draft,
    without_release_marker,
)
from flockmq_broker.api.errors import SecretUnusable
from flockmq_broker.api.runtime import NewFile, read_text, write_files
from flockmq_broker.api.topics import COUNTER_MAX

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path


PACKAGE_FILE: Final = "package.json"
_FileName: TypeAlias = Annotated[str, Meta(pattern=r"^[\w-][\w.-]{0,127}\Z")]
_FileNames: TypeAlias = dict[Sha256, _FileName]

_TYPED: Final = frozenset({"version", "task", "seed", "low", "high", "tolerance"})
"""Properties of a version that are set by an option of `flockmq model pack`."""


class _PackageFile(msgspec.Struct, frozen=True):
    """The content of `package.json`."""

    files: dict[Kind, _FileName]
    draft: msgspec.Raw
    deltas: _FileNames = {}
    """File name of each delta, by digest."""
    stages: _FileNames = {}
    """File name of each stage file, by digest."""
    labels: _FileName | msgspec.UnsetType = msgspec.UNSET
    """File name of the labels; omitted if there are none."""


class Package(msgspec.Struct, frozen=True):
    """A version in a folder."""

    draft: Draft
    paths: dict[Kind, Path]
    """Path of each variant."""
    files: dict[str, Path]
    """Path of each variant, delta, file of a stage and file of labels, by digest."""
    folder: Path
    contents: dict[str, bytes] = {}
    """The bytes of each file by its digest, in a package from `read_whole`."""

    def read_whole(self) -> Package:
        """Return the package with all its files in memory, so that none is read and checked twice.

        Raises:
            ModelMissing: A file is missing or has changed.
        """
        contents = {sha256: self.read_content(sha256) for sha256 in self.files}
        return msgspec.structs.replace(self, contents=contents)

    def read(self, kind: Kind) -> bytes:
        """Return the bytes of a variant, checked against their digest.

        Raises:
            ModelMissing: The file is missing or has changed.
        """
        variant = self.draft.variant(kind)
        assert variant is not None, "a package has a file for each variant"
        return self.read_content(variant.content.sha256)

    def read_content(self, sha256: str) -> bytes:
        """Return the bytes of a file, checked against their digest.

        Raises:
            ModelMissing: The file is missing or has changed.
        """
        if sha256 in self.contents:
            return self.contents[sha256]
        path = self.files[sha256]
        data = read_model(path)
        if sha256_of(data) != sha256:
            raise ModelMissing(
                f"{path} has changed since it was packed; run `flockmq model pack` again"
            )
        return data


def read_package(directory: Path) -> Package:
    """Read the package in a folder.

    Raises:
        ModelMissing: There is none, or a file is missing.
    """
    path = directory / PACKAGE_FILE
    try:
        text = read_text(path, "the package", bytes_max=2 * MANIFEST_BYTES_MAX)
        listed = msgspec.json.decode(text, type=_PackageFile)
        draft = msgspec.json.decode(without_release_marker(bytes(listed.draft)), type=Draft)
    except OSError as error:
        raise ModelMissing(
            f"{path} cannot be read: {error.strerror}; create a package with `flockmq model pack`"
        ) from None
    except ValueError as error:  # msgspec's errors are ValueErrors
        raise ModelMissing(f"{path} is not a valid model package: {error}") from None
    variants = {variant.kind: variant.content.sha256 for variant in draft.variants}
    if set(listed.files) != set(variants):
        raise ModelMissing(f"{path} does not list one file for each variant; pack it again")
    if set(listed.deltas) != {delta.content.sha256 for delta in draft.deltas}:
        raise ModelMissing(f"{path} does not list one file for each delta; pack it again")
    stages = {variant.content.sha256 for stage in draft.stages for variant in stage.variants}
    if set(listed.stages) != stages:
        raise ModelMissing(f"{path} does not list the files of its stages; pack it again")
    paths = {kind: directory / name for kind, name in listed.files.items()}
    files = {variants[kind]: path for kind, path in paths.items()}
    more = listed.deltas | listed.stages
    if draft.labels is not None:
        if isinstance(listed.labels, msgspec.UnsetType):
            raise ModelMissing(f"{path} does not list the file of its labels; pack it again")
        more[draft.labels.sha256] = listed.labels
    files |= {sha256: directory / name for sha256, name in more.items()}
    for there in files.values():
        try:
            is_there = there.is_file()
        except OSError as error:  # the file may be a symlink into another folder
            raise ModelMissing(f"{there} cannot be read: {error.strerror}") from None
        if not is_there:
            raise ModelMissing(
                f"{path} names {there.name}, which is missing; put that file in the same folder"
            )
    return Package(draft, paths, files, directory)


def write_package(
    directory: Path,
    draft: Draft,
    contents: Mapping[Kind, bytes],
    deltas: Mapping[str, bytes] | None = None,
    stages: Mapping[str, bytes] | None = None,
    labels: bytes | None = None,
) -> None:
    """Write a package.

    Args:
        directory: The package's folder, which is created if missing.
        draft: The version.
        contents: The bytes of each variant.
        deltas: The bytes of each delta, by digest.
        stages: The bytes of the stages' files, by digest.
        labels: The bytes of the labels file.

    Raises:
        ModelUnusable: The version would not be publishable; nothing is written.
        ModelMissing: The package cannot be written.
    """
    names = {kind: f"{draft.name}{kind.traits.suffix}" for kind in contents}
    delta_names = {sha256: f"from-{_base(draft, sha256)}.delta" for sha256 in deltas or {}}
    stage_names = {
        variant.content.sha256: f"{draft.name}.{stage.name}{variant.kind.traits.suffix}"
        for stage in draft.stages
        for variant in stage.variants
    }
    labels_name = msgspec.UNSET if labels is None else f"{draft.name}.labels"
    check_publishable(draft)
    encoded = msgspec.Raw(msgspec.json.encode(draft))
    listed = msgspec.json.encode(
        _PackageFile(names, encoded, delta_names, stage_names, labels_name)
    )
    files = [(name, contents[kind]) for kind, name in names.items()]
    files += [(name, (deltas or {})[sha256]) for sha256, name in delta_names.items()]
    files += [(name, (stages or {})[sha256]) for sha256, name in stage_names.items()]
    if labels is not None:
        files.append((f"{draft.name}.labels", labels))
    files.append((PACKAGE_FILE, msgspec.json.format(listed, indent=1) + b"\n"))
    try:
        directory.mkdir(parents=True, exist_ok=True)
        write_files([NewFile(directory / name, data) for name, data in files])
    except OSError as error:
        raise ModelMissing(f"{directory} cannot be created: {error.strerror}") from None
    except SecretUnusable as error:
        with contextlib.suppress(OSError):
            directory.rmdir()  # fails if it contains other files
        raise ModelMissing(str(error)) from None


def check_publishable(draft: Draft) -> None:
    """Check that a version can be published.

    Raises:
        ModelUnusable: The manifest would be invalid. The message names the option at fault, if there is one.
    """
    # Use the longest names and numbers that a fleet may add.
    manifest = manifest_from_draft(
        draft, site="x" * 32, counter=COUNTER_MAX, made_ms=AT_MS_MAX - 1, expires_ms=AT_MS_MAX
    )
    try:
        encode_manifest(manifest)
    except InvalidManifestError as error:
        reason, is_field, location = str(error).partition(" - at ")
        if not is_field:
            raise ModelUnusable(f"this version cannot be published: {error}") from None
        key = location.strip("`").rpartition(".")[2]
        what = f"--{key}" if key in _TYPED else f"{key} of the model"
        raise ModelUnusable(f"{what} {_in_words(reason)}") from None


def _in_words(reason: str) -> str:
    """Reword a msgspec validation error for users."""
    if "of length >=" in reason:
        return "is empty"
    if length := re.search(r"of length <= (\d+)", reason):
        return f"has more than {length[1]} characters or values; shorten it"
    bound = re.search(r"[<>]=? \S+$", reason)
    return f"must be {bound[0]}" if bound else "is invalid; use another value"


def _base(draft: Draft, sha256: str) -> str:
    """Return the start of the base's digest, for the name of a delta's file."""
    return next(delta.base for delta in draft.deltas if delta.content.sha256 == sha256)[:12]
