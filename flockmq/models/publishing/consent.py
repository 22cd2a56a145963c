"""Carries an operator's consent to later versions, for the devices that have missed it. This module does no I/O.

A device compares a new version with the one that it runs. If it was off while the fleet dropped an input, an output
or a class with consent, it would refuse every later version. Each manifest therefore describes the version that the
fleet has reached since the last consent, and such a device compares with that one. Going back counts as consent.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec.structs import replace

from flockmq.models.publishing.lineage import short_digest
from flockmq_agent.models.declared_inputs import declared_inputs
from flockmq_agent.models.manifest import EarlierConsent

if TYPE_CHECKING:
    from flockmq.models.publishing.lineage import Lineage
    from flockmq_agent.models.manifest import Draft, Manifest


def with_earlier_consent(manifest: Manifest, lineage: Lineage) -> Manifest:
    """Return a new manifest with the last consent before it, if there was any."""
    current, consent = lineage.current, _last_consent(lineage)
    if current is None or consent is None:
        return manifest
    keeps_current = _keeps_outputs(manifest, current)
    keeps_outputs = consent.outputs == _outputs_digest(manifest) or (
        consent.outputs == _outputs_digest(current) and keeps_current
    )
    return replace(
        manifest,
        earlier_consent=replace(consent, keeps_outputs=keeps_outputs, is_repeated=False),
    )


def _last_consent(lineage: Lineage) -> EarlierConsent | None:
    """Return the last consent, with the version that the fleet has reached since; None if there was none."""
    if (current := lineage.current) is None:
        return None
    if current.has_consent and not lineage.is_current_rejected:
        return _reached(current.counter, current)
    consent = current.earlier_consent or None
    if consent is None and (given := [old for old in lineage.unlisted if old.has_consent]):
        consent = _reached(given[-1].counter, lineage.unlisted[-1])
    return _reached(consent.counter, current) if consent and lineage.is_current_running else consent


def _reached(counter: int, version: Draft) -> EarlierConsent:
    return EarlierConsent(
        counter=counter, inputs=_inputs(version), outputs=_outputs_digest(version)
    )


def _inputs(version: Draft) -> tuple[str, ...]:
    """Return the names of a version's inputs. A detector has none that settings could name."""
    inputs = () if version.detection.format else declared_inputs(version)
    return tuple(tensor.name for tensor in inputs)


def _outputs(version: Draft) -> list[object]:
    """Return all that readers can refer to: a detector's classes, or else each output at its position."""
    if version.detection.labels:
        return [*sorted(filter(None, version.detection.labels))]
    return [
        (position, output.name, output.shape, output.dtype, output.classes, output.labels)
        for position, output in enumerate(version.results)
    ]


def _outputs_digest(version: Draft) -> str:
    return short_digest(_outputs(version))


def _keeps_outputs(new: Draft, old: Draft) -> bool:
    return set(_outputs(new)).issuperset(_outputs(old))
