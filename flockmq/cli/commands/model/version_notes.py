"""Compares a version that is about to be published with the fleet's settings and with earlier versions.

Nothing here stops a publication. The devices decide whether a version fits them, but they cannot know which outputs
other programs read, or what an operator means by a version's name.
"""

from __future__ import annotations

from collections import defaultdict
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from flockmq.cli.commands.model.rollout_view import RolloutView
from flockmq.cli.output.text import printable
from flockmq.models.publishing.history import read_published
from flockmq.models.publishing.lineage import (
    Lineage,
    differences,
    record_of,
    tried_versions,
)
from flockmq_agent.contract.errors import ModelMissing
from flockmq_agent.core.signed_documents.signer import Signer
from flockmq_agent.engine.tensors.named_arrays import describe_unconfigured, match_keys
from flockmq_agent.models.declared_inputs import declared_inputs, joined_names
from flockmq_agent.models.misspelt_keys import misspelt_keys

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence
    from pathlib import Path

    from flockmq_agent.core.interfaces.backend import TensorInfo
    from flockmq_agent.core.signed_documents.retained import FleetSnapshot
    from flockmq_agent.models.manifest import Draft, Manifest

NAMED_MAX: Final = 5
"""Maximum number of devices that one line names."""


def notes_on(draft: Draft, fleet: FleetSnapshot, identity: Path | None) -> list[str]:
    """Return the lines to print about a version. `fleet` and the identity folder are from before its publication."""
    rollout = RolloutView.of_retained(draft.name, fleet.retained)
    earlier: list[Manifest] = []
    if identity is not None:
        with suppress(ModelMissing):
            earlier += [
                version.manifest for version in read_published(identity, fleet.site, draft.name)
            ]
    if rollout.manifest is not None:
        earlier.append(rollout.manifest)
    keys = {device: status.inputs for device, status in rollout.statuses.items()}
    if (
        draft.name in fleet.model_inputs
    ):  # the connected device has no status before its first version
        keys[fleet.device] = fleet.model_inputs[draft.name]
    notes = (
        *_reused_name(draft, earlier, fleet),
        *_changed_meaning(draft, earlier, fleet, identity),
        *_changed_outputs(draft, earlier, rollout),
        *_input_notes(draft, keys),
    )
    return [printable(note) for note in notes]


def _reused_name(draft: Draft, earlier: Sequence[Manifest], fleet: FleetSnapshot) -> Iterator[str]:
    """Warn if this operator, or anybody whom the device remembers, has used the version's name for another file."""
    files = {
        old.counter: old.variants[0].content.sha256
        for old in earlier
        if old.version == draft.version
    }
    files |= {
        old.counter: old.file
        for old in tried_versions(fleet, draft.name)
        if old.version == draft.version and old.file
    }
    own = {variant.content.sha256 for variant in draft.variants}
    if counters := [counter for counter, file in files.items() if file not in own]:
        yield (
            f"warning: version {draft.version} was already published with different contents, under counter "
            f"{max(counters)}; results do not tell them apart, and `rollback --to` chooses the later one, so give "
            "each version its own name"
        )


def _changed_meaning(
    draft: Draft, earlier: Sequence[Manifest], fleet: FleetSnapshot, identity: Path | None
) -> Iterator[str]:
    """Warn if the version's name stood for other labels, another format or other options until now."""
    lineage = Lineage(draft.name, fleet, Signer(identity, fleet.of_all_sites))
    published = [*map(record_of, earlier[:-1]), *lineage.records, *map(record_of, earlier[-1:])]
    namesakes = [old for old in published if old.version == draft.version]
    if namesakes and (changes := differences(namesakes[-1], record_of(draft))):
        yield (
            f"warning: version {draft.version} now has {' and '.join(changes)} than when it was last published; "
            "results do not tell the two apart, so give each version its own name"
        )


def _changed_outputs(
    draft: Draft, earlier: Sequence[Manifest], rollout: RolloutView
) -> Iterator[str]:
    """Warn of the outputs that a running version has, and that the new one lacks or gives in another shape."""
    by_version = {old.version: old for old in earlier}
    names = {status.running for status in rollout.statuses.values()}
    running = [old for version, old in by_version.items() if version in names] or earlier[-1:]
    outputs = [output.name for output in draft.results]
    for old in running:
        lost = [output.name for output in old.results if output.name and output.name not in outputs]
        if lost and all(outputs):
            yield (
                f"warning: version {draft.version} does not have the output {', '.join(lost)} of version "
                f"{old.version}, and gives {', '.join(outputs)}; programs that read results by name must be changed"
            )
        for was, now in _same_outputs(old.results, draft.results):
            if was.shape != now.shape:
                yield (
                    f"warning: version {draft.version} gives the output {now.name or 'of the model'} in the shape "
                    f"{now.shape_text}, but version {old.version} in {was.shape_text}; programs that index it must be "
                    "changed"
                )


def _same_outputs(
    old: Sequence[TensorInfo], new: Sequence[TensorInfo]
) -> list[tuple[TensorInfo, TensorInfo]]:
    """Pair the outputs of two versions by name. Early manifests do not name their single output."""
    if len(old) == len(new) == 1 and not (old[0].name and new[0].name):
        return [(old[0], new[0])]
    return [(was, now) for was in old for now in new if was.name == now.name]


def _input_notes(draft: Draft, keys_by_device: Mapping[str, Sequence[str]]) -> Iterator[str]:
    """Name the configured inputs that the version does not take, and warn of its inputs that a device lacks."""
    names = [tensor.name for tensor in declared_inputs(draft)]
    required = [name for name in names if name not in joined_names(draft)]
    devices_by_keys = defaultdict(list)
    for device, keys in sorted(keys_by_device.items()):
        if keys and names:
            devices_by_keys[tuple(keys)].append(device)
    for keys, devices in devices_by_keys.items():
        more = f" and {len(devices) - NAMED_MAX} more" if len(devices) > NAMED_MAX else ""
        where = ", ".join(devices[:NAMED_MAX]) + more
        if missing := describe_unconfigured(keys, required):
            yield f"warning: version {draft.version} cannot run on {where}: {missing}"
        elif unused := [key for key in keys if key not in match_keys(keys, names)]:
            listed = ", ".join(f"inputs.{key}" for key in unused)
            yield f"version {draft.version} does not use {listed} of {where}"
            for key, meant in misspelt_keys(keys, unused):
                yield f"warning: inputs.{key} of {where} is unused, and resembles inputs.{meant}"
