"""Makes deltas of a version against earlier versions, for `flockmq model pack --base`.

Each file is compared with the file of the same kind in each base. A delta that saves too little is left out, and so are
the largest deltas if there are more than a manifest allows. The result gives the reason for each omission.
"""

from __future__ import annotations

from itertools import product
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from flockmq_agent.contract.errors import ModelUnusable
from flockmq_agent.engine.model_kinds import COMPILED_KINDS, Kind
from flockmq_agent.models.file_digests import digests_of
from flockmq_agent.models.limits import DELTA_FRACTION_MAX, DELTAS_MAX
from flockmq_agent.models.manifest import Delta, Draft
from flockmq_agent.models.transfer.delta import make_delta

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from flockmq_agent.models.manifest import Stage
    from flockmq_agent.models.packages.package import Package


class DeltaAttempt(NamedTuple):
    """The result of comparing a file with an earlier version of it."""

    kind: Kind
    version: str
    """The earlier version."""
    size_bytes: int
    """Size of the full file."""
    delta: Delta | None
    data: bytes
    """The delta's bytes; empty if there is no delta."""
    reason: str
    """Why there is no delta."""

    def __str__(self) -> str:
        """Return a human-readable description of the result."""
        what = f"from version {self.version}, {self.kind}"
        if self.delta is None:
            return f"no delta {what}: {self.reason}"
        return f"delta {what}: {len(self.data):,} bytes, {len(self.data) / self.size_bytes:.1%} of the file"


def make_deltas(
    draft: Draft, contents: Mapping[Kind, bytes], bases: Iterable[Package]
) -> list[DeltaAttempt]:
    """Make deltas against earlier versions. Takes 20 ms per megabyte and base.

    Raises:
        ModelMissing: A file of a base is missing.
        ModelUnusable: A base belongs to another model, or its file for the Edge TPU was packed again.
    """
    tried: dict[tuple[str, str], DeltaAttempt] = {}
    for base in bases:
        if base.draft.name != draft.name:
            raise ModelUnusable(
                f"--base names a version of {base.draft.name}, but this is {draft.name}; use an earlier version of "
                "the same model"
            )
        _check_compiled(draft, base.draft)
        for kind, data in contents.items():
            variant = base.draft.variant(kind)
            if variant is not None and (kind, variant.content.sha256) not in tried:
                tried[kind, variant.content.sha256] = _try(kind, base, data)
    return _fitting(list(tried.values()))


def add_deltas(draft: Draft, tried: Iterable[DeltaAttempt]) -> tuple[Draft, dict[str, bytes]]:
    """Return the draft with its deltas added, and the bytes of each delta by digest."""
    pairs = [(attempt.delta, attempt.data) for attempt in tried if attempt.delta is not None]
    deltas = tuple(delta for delta, _ in pairs)
    return (
        msgspec.structs.replace(draft, deltas=deltas),
        {delta.content.sha256: data for delta, data in pairs},
    )


def _check_compiled(draft: Draft, base: Draft) -> None:
    """Raise ModelUnusable if a compiled file is unchanged since version `base`, although its source has changed.

    A device's trial would not notice that: after fine-tuning, the sample's output hardly differs.
    """
    pairs: list[tuple[Draft | Stage, Draft | Stage]] = [(draft, base)]
    pairs += [(new, old) for new in draft.stages for old in base.stages]
    for (new, old), kind in product(pairs, COMPILED_KINDS):
        compiled, source = new.variant(kind), Kind(kind.traits.source)
        if (
            compiled
            and compiled == old.variant(kind)
            and new.variant(source) != old.variant(source)
        ):
            raise ModelUnusable(
                f"the file for the {kind.traits.accelerator} is still that of version {base.version}, but the "
                f"{source} file has changed; compile the new one with {kind.traits.compiler}, and pack both"
            )


def _try(kind: Kind, base: Package, data: bytes) -> DeltaAttempt:
    old = base.read(kind)
    version, none = base.draft.version, None
    if old == data:
        return DeltaAttempt(kind, version, len(data), none, b"", "the file has not changed")
    if len(old) != len(data):
        reason = f"its size differs: {len(old):,} bytes, now {len(data):,}"
        return DeltaAttempt(kind, version, len(data), none, b"", reason)
    result = make_delta(old, data)
    if result is None:
        reason = f"it would be larger than {DELTA_FRACTION_MAX:.0%} of the file"
        return DeltaAttempt(kind, version, len(data), none, b"", reason)
    old_sha256, sha256 = digests_of(old).sha256, digests_of(data).sha256
    delta = Delta(base=old_sha256, target=sha256, content=digests_of(result))
    return DeltaAttempt(kind, version, len(data), delta, result, "")


def _fitting(tried: list[DeltaAttempt]) -> list[DeltaAttempt]:
    """Remove the largest deltas if there are more than a manifest allows."""
    result = sorted(
        (attempt for attempt in tried if attempt.delta is not None),
        key=lambda attempt: len(attempt.data),
    )
    over = {id(attempt) for attempt in result[DELTAS_MAX:]}
    reason = f"a manifest has at most {DELTAS_MAX} deltas, and the others are smaller"
    return [
        attempt._replace(delta=None, data=b"", reason=reason) if id(attempt) in over else attempt
        for attempt in tried
    ]
