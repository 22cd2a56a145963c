"""`flockmq model pack`, `verify` and `key`: prepares versions of models for publishing.

This machine's clock must be right, since signatures contain the time.
"""

from __future__ import annotations

import asyncio
import math
import shlex
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from flockmq.cli.commands.model.model_options import (
    check_channels,
    check_pixels,
    describe_model_options,
    read_classes,
    softmax_position,
)
from flockmq.cli.commands.model.output_ranges import match_ranges, parse_ranges
from flockmq.cli.commands.model.package_names import find_package
from flockmq.cli.commands.model.packing_options import DetectorOptions, ExampleOptions, FolderUse
from flockmq.cli.output.progress import waiting
from flockmq.cli.output.runtime_output import without_info_lines
from flockmq.cli.output.text import print_line
from flockmq.models.packing.builder import check_sample, load, read_models
from flockmq.models.packing.builder import pack as pack_files
from flockmq.models.packing.deltas import add_deltas, make_deltas
from flockmq.models.packing.open_lengths import with_length
from flockmq.models.packing.random_outputs import describe_random_outputs
from flockmq.models.publishing.signing import read_signed_manifest
from flockmq_agent.contract.errors import ModelMissing, ModelUnusable
from flockmq_agent.core.signed_documents.retained import fetch_retained
from flockmq_agent.core.signed_documents.selection import signature_text
from flockmq_agent.engine.model_kinds import SOURCE_KINDS, Kind, kind_of
from flockmq_agent.engine.runtimes.onnx_categories import (
    VALUES_MAX,
    format_categories,
    known_categories,
)
from flockmq_agent.models.manifest import Draft, InvalidManifestError, manifest_of_stage
from flockmq_agent.models.packages.package import read_package, write_package
from flockmq_broker.api.runtime import wall_ms
from flockmq_broker.api.security import ManifestSignatureError, ModelKey
from flockmq_broker.api.topics import is_id, model_topic

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence
    from pathlib import Path

    from flockmq.cli.connection.connect import Target
    from flockmq.models.packing.builder import VersionDescription
    from flockmq_agent.core.interfaces.backend import Backend, Bounds
    from flockmq_agent.models.manifest import Variant


def pack(
    files: Sequence[Path],
    described: VersionDescription,
    out: Path,
    bases: Sequence[str] = (),
    cuts: Sequence[str] = (),
    stages: Sequence[str] = (),
    detector: DetectorOptions | None = None,
    examples: ExampleOptions | None = None,
    length: int | None = None,
    *,
    softmax: bool = False,
    ranges: Sequence[str] = (),
    folder: FolderUse | None = None,
) -> dict[str, Any]:
    """Create a package, and return a description of its contents.

    Optionally the package has deltas from earlier versions, stages from cuts, and labels learnt from examples.
    The package of a swarm's `folder` is temporary, so its path is not printed.

    Raises:
        ModelUnusable: A file is not a usable model or cannot be cut as requested, or a base belongs to another model.
        ModelMissing: A file or a base cannot be read, or the folder cannot be written.
    """
    if not is_id(described.name):
        raise ModelUnusable(
            f"--name {described.name} is not a valid id; use 1 to 32 characters of a-z, 0-9 and -"
        )
    earlier = [find_package(base) for base in bases]
    if stages and not cuts:
        raise ModelUnusable("--stage needs --cut; `flockmq model cuts FILE` lists where to cut")
    if cuts:
        from flockmq.cli.commands.model.cuts import parse_stage, print_stages  # noqa: PLC0415 - few versions are cut
        from flockmq.features.offloading.cutting.stages import cut, split_compiled  # noqa: PLC0415 - few versions are cut

    plans = [parse_stage(stage) for stage in stages]
    detector = detector or DetectorOptions()
    if softmax and detector.format:
        raise ModelUnusable("--softmax is for classifiers, and --format for detectors; remove one")
    named_ranges = parse_ranges(ranges, is_detector=bool(detector.format))
    models, parts, labels = read_models(files), None, None
    if detector.format or detector.size is not None:
        from flockmq.cli.commands.model.detectors import describe_detector, prepare_detector  # noqa: PLC0415 - it loads the code for cameras

        models = prepare_detector(models, detector)
    if length is not None:
        for at, (name, data) in enumerate(models):
            fixed, model_options = with_length(name, data, kind_of(data), length, described.options)
            models[at], described = (name, fixed), described._replace(options=model_options)
    with without_info_lines() as errors, waiting("testing the model", errors):
        models, compiled = split_compiled(models) if cuts else (models, [])
        if softmax:  # the sample and the cases must see the probabilities
            described = _with_softmax(described, models, detector)
        if named_ranges:
            described = _with_ranges(described, models, named_ranges)
        elif folder and not (ranges or detector.format):
            described = _with_ranges_if_they_fit(described, models, folder.earlier_ranges)
        draft, contents = pack_files(described, models)
        if not named_ranges and (ranges or draft.options.ranges):
            draft = replace(draft, ranges_are="none" if ranges else "inherited")
        if detector.format:
            draft = describe_detector(draft, detector, models)
        elif draft.options.channels == "rgb":
            draft = draft.with_options(channels=None)  # the default, which every release can run
        draft, backend = _with_classes(draft, contents, detector)
        check_pixels(draft.options, backend.inputs)
        check_channels(draft.options, backend.inputs)
        trials = {
            kind: check_sample(draft, kind, data, f"the {kind} file")
            for kind, data in contents.items()
        }
        if cuts:
            named = {kind_of(data): (name, data) for name, data in models}
            parts = cut(draft, described, named, cuts, plans, compiled)
            draft = parts.draft
        if examples is not None and any(examples):
            from flockmq.cli.commands.model.learning.labels import add_labels  # noqa: PLC0415 - few versions have labels

            draft, labels = add_labels(draft, contents, examples, described.low, described.high)
    with waiting("comparing it with earlier versions"):
        tried = make_deltas(draft, contents, earlier)
        draft, deltas = add_deltas(draft, tried)
        replaced = _other_version(out, draft)
        pieces = parts.contents if parts else None
        write_package(out, draft, contents, deltas, pieces, labels.data if labels else None)
    _print_files(draft, trials, tried)
    if parts is not None:
        print_stages(parts)
    if labels is not None:
        labels.print_results()
    notes = [
        *describe_model_options(draft, backend, folder),
        *describe_random_outputs(draft.sample, backend.outputs),
    ]
    _print_tensors(draft, contents.get(Kind.ONNX, b""), notes)
    if folder is None:
        _print_created(draft, out)
    if replaced is not None:
        print_line(
            f"{out} held version {replaced.version} of {replaced.name}, which is now overwritten, so a rollback "
            "cannot upload its files any more; keep each version in a folder of its own"
        )
    return _described(draft, out) | {"labels": labels.described() if labels is not None else {}}


def _with_softmax(
    described: VersionDescription, models: Sequence[tuple[str, bytes]], options: DetectorOptions
) -> VersionDescription:
    """Return a version's description with a softmax on its scores. Raises ModelUnusable."""
    logits, contents = pack_files(described._replace(cases=()), models)
    logits, backend = _with_classes(logits, contents, options)
    position = softmax_position(logits.options, backend)
    return described._replace(options=replace(described.options, softmax=position))


def _with_ranges(
    described: VersionDescription,
    models: Sequence[tuple[str, bytes]],
    ranges: Sequence[tuple[str, Bounds]],
) -> VersionDescription:
    """Return a version's description with the ranges of its outputs. Raises ModelUnusable."""
    unclipped, contents = pack_files(described._replace(cases=()), models)
    outputs = _load_reference(unclipped, contents).outputs
    matched = match_ranges(ranges, described.options, outputs)
    if any(outputs[each.output].scale for each in matched):
        # Clipping hides the quantisation steps, by which runtimes still differ.
        described = described._replace(tolerance=unclipped.sample.tolerance)
    return described._replace(options=replace(described.options, ranges=matched))


def _with_ranges_if_they_fit(
    described: VersionDescription, models: Sequence[tuple[str, bytes]], texts: Sequence[str]
) -> VersionDescription:
    """Return a description with a lower version's ranges. If the fleet runs that one, publishing refuses a misfit."""
    with suppress(ModelUnusable):
        if ranges := parse_ranges(texts, is_detector=False):
            return _with_ranges(described, models, ranges)
    return described


def _load_reference(draft: Draft, contents: Mapping[Kind, bytes]) -> Backend:
    """Load the file of a version that gives the sample's expected output."""
    reference = next(kind for kind in SOURCE_KINDS if kind in contents)
    return load(contents[reference], f"the {reference} file", reference, draft.options)


def _with_classes(
    draft: Draft, contents: Mapping[Kind, bytes], options: DetectorOptions
) -> tuple[Draft, Backend]:
    """Load a version. Return it with a classifier's labels, if there are any, and the loaded model."""
    backend = _load_reference(draft, contents)
    if options.labels and not options.format:
        draft = draft.with_options(classes=read_classes(options.labels, backend.outputs))
    return draft, backend


def _described(draft: Draft, out: Path) -> dict[str, Any]:
    """Describe the contents of a package for `--json`."""
    return {
        "folder": str(out),
        "name": draft.name,
        "version": draft.version,
        "files": _described_files(draft.variants),
        "deltas": [
            {"base": delta.base, "size_bytes": delta.content.size_bytes} for delta in draft.deltas
        ],
        "stages": [
            {"name": stage.name, "files": _described_files(stage.variants)}
            for stage in draft.stages
        ],
        "cases": [case.name for case in draft.cases],
    }


def _other_version(folder: Path, draft: Draft) -> Draft | None:
    """Return the version already in a folder, if its name or version differs from the draft's."""
    try:
        existing = read_package(folder).draft
    except ModelMissing:
        return None
    return existing if (existing.name, existing.version) != (draft.name, draft.version) else None


def _described_files(variants: Iterable[Variant]) -> list[dict[str, Any]]:
    return [
        {
            "kind": variant.kind,
            "sha256": variant.content.sha256,
            "size_bytes": variant.content.size_bytes,
        }
        for variant in variants
    ]


def _print_files(draft: Draft, trials: Mapping[Kind, str], deltas: Iterable[object]) -> None:
    for variant in draft.variants:
        content = variant.content
        print_line(
            f"{variant.kind}: {content.size_bytes:,} bytes, chunks: {content.count}, {trials[variant.kind]}"
        )
    for delta in deltas:
        print_line(str(delta))


def _print_tensors(draft: Draft, onnx: bytes, notes: Iterable[str]) -> None:
    names = draft.tensor_names[0] if draft.tensor_names else ("", "")
    for what, name, tensor in zip(
        ("input", "output"), names, (*draft.inputs, *draft.outputs), strict=False
    ):
        categories = _categories_text(name, tensor.shape, onnx) if what == "input" else ""
        print_line(f"{f'{what} {name}'.strip()}: {tensor.shape} {tensor.dtype}{categories}")
    if draft.tensors is not None:
        for what, tensors in (("input", draft.tensors.inputs), ("output", draft.tensors.outputs)):
            for named in tensors:
                shape = ["any" if at in named.open else str(n) for at, n in enumerate(named.shape)]
                kind = "text" if named.dtype == "str" else named.dtype
                categories = (
                    _categories_text(named.name, named.shape, onnx) if what == "input" else ""
                )
                print_line(f"{what} {named.name}: ({', '.join(shape)}) {kind}{categories}")
    for note in notes:
        print_line(note)
    described = draft.tensors or draft
    both = (*described.inputs, *described.outputs)
    rows = {named.shape[0] for named in both if len(named.shape) > 1}
    if len(rows) == 1 and rows != {1}:
        print_line(
            f"the model takes {rows.pop()} rows at once, as it did in training; to run it on single readings, "
            "export it for one row (in Keras, begin it with keras.Input before you train it)"
        )
    sample = draft.sample
    if len(set(sample.expected)) == 1 < len(sample.expected):
        print_line(
            "all outputs of the sample are equal, so it detects few errors; set --low and --high, or another --seed"
        )


def _print_created(draft: Draft, out: Path) -> None:
    print_line(
        f"created {out}: {draft.name} version {draft.version}, sample tolerance {draft.sample.tolerance:.3g}"
    )
    print_line(f"to publish it to the fleet: flockmq model publish {shlex.quote(str(out))}")
    print_line(
        "in a fleet with certificates, add --identity with an operator's folder, such as identity-desk"
    )


def _categories_text(name: str, shape: tuple[int, ...], onnx: bytes) -> str:
    """Return a text that lists the categories an ONNX model knows for an input; empty if they are unknown."""
    length = math.prod(shape[1:] or shape)
    if length > VALUES_MAX:
        return ""
    columns = known_categories(onnx, {name: length})[name]
    prefixes = [f"value {at}: " if length > 1 else "" for at in range(1, length + 1)]
    shown = [
        f"{prefix}{format_categories(column.categories)}"
        for prefix, column in zip(prefixes, columns, strict=True)
        if column.categories
    ]
    return f", such as {'; '.join(shown)}" if shown else ""


def verify(package: str, target: Target | None) -> dict[str, Any]:
    """Check a package's digests and sample, and that the fleet has the same version, validly signed.

    Args:
        package: The package's folder or name, as given on the command line.
        target: A device of the fleet; if None, only the package is checked.

    Returns:
        The package's name and version, and the published version, for `--json`.

    Raises:
        ModelUnusable: A check failed.
        ModelMissing: A file is missing.
        NoDevice: No device answers.
    """
    loaded = find_package(package)
    for kind, path in loaded.paths.items():
        data = loaded.read(kind)
        with without_info_lines() as errors, waiting(f"testing {path}", errors):
            trial = check_sample(loaded.draft, kind, data, str(path), is_packed_here=False)
        print_line(f"{kind}: digest correct, {trial}")
    for delta in loaded.draft.deltas:
        loaded.read_content(delta.content.sha256)
        print_line(
            f"delta from {delta.base[:12]}: digest correct, {delta.content.size_bytes:,} bytes"
        )
    for stage in loaded.draft.stages:
        part = manifest_of_stage(loaded.draft, stage)
        for variant in stage.variants:
            data = loaded.read_content(variant.content.sha256)
            with without_info_lines() as errors, waiting(f"testing stage {stage.name}", errors):
                trial = check_sample(
                    part, variant.kind, data, f"stage {stage.name}", is_packed_here=False
                )
            print_line(f"stage {stage.name}, {variant.kind}: digest correct, {trial}")
    if loaded.draft.labels is not None:
        from flockmq.cli.commands.model.learning.labels import check_labels  # noqa: PLC0415 - few versions have labels

        check_labels(loaded.draft, loaded.read_content(loaded.draft.labels.sha256))
    published = None if target is None else _verify_published(loaded.draft, target)
    return {"name": loaded.draft.name, "version": loaded.draft.version, "published": published}


def _verify_published(draft: Draft, target: Target) -> dict[str, Any]:
    fleet = asyncio.run(fetch_retained(target, [f"flock/v1/+/model/{draft.name}"]))
    topic = model_topic(site=fleet.site, name=draft.name)
    payload = fleet.retained.get(topic)
    if payload is None:
        raise ModelUnusable(f"the fleet has no version of {draft.name}; publish one")
    try:
        manifest, signer = read_signed_manifest(payload, topic, target.identity)
    except (ManifestSignatureError, InvalidManifestError) as error:
        raise ModelUnusable(f"the version published on {topic} is invalid: {error}") from None
    if not manifest.as_stated().runs_like(draft.as_stated()):
        raise ModelUnusable(
            f"this package is not the published version, which is {manifest.version}"
        )
    if wall_ms() > manifest.expires_ms:
        raise ModelUnusable(
            "its manifest has expired, so no other device will adopt it; publish it again"
        )
    print_line(
        f"published as version {manifest.version}, counter {manifest.counter}; {signature_text(signer)}"
    )
    return {"version": manifest.version, "counter": manifest.counter, "signed_by": signer}


def key(identity: Path, *, rotate: bool) -> dict[str, Any]:
    """Print and return the number of an operator's model key; change the key first if `rotate`.

    Raises:
        IdentityUnusable: The identity is not an operator's.
    """
    now_ms = wall_ms()
    own = ModelKey(identity, now_ms)
    if rotate:
        own.rotate(now_ms)
        print_line(
            "devices accept the old key until they have seen the new one; publish a setting or a version in each site"
        )
    print_line(f"model key {own.number} of operator {own.operator}, fleet {own.fleet}")
    return {"key": own.number, "operator": own.operator, "fleet": own.fleet}
