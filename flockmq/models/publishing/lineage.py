"""Knows which versions of a model a fleet has run, and so whether a publication goes back to one of them.

Each manifest lists the versions that ran before it. Its successor inherits that list, and adds the manifest's own
version if the devices report that they run it. Every operator therefore has the same list, with or without an
identity, and whatever release the devices run. Commands up to release 0.13.0 pass no list on, so the operator's
own history (`history.py`) supplies the versions that they have replaced, and the device's history the first one.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final

import msgspec
from msgspec.structs import replace

from flockmq.models.publishing.history import read_published
from flockmq_agent.contract.errors import ModelMissing
from flockmq_agent.contract.local_topics import VERSIONS_TOPIC
from flockmq_agent.contract.messages import ModelStatus, PayloadInvalid, decode
from flockmq_agent.core.signed_documents.history import TriedVersion
from flockmq_agent.models.file_digests import sha256_of
from flockmq_agent.models.label_files.label_notations import is_placeholder
from flockmq_agent.models.manifest import (
    EARLIER_MAX,
    Detection,
    InvalidManifestError,
    VersionRecord,
    read_manifest,
    status_name,
)
from flockmq_agent.models.rollout.canary_selection import BAD, RUNNING
from flockmq_broker.api.topics import classify, model_topic, parse

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence
    from pathlib import Path

    from flockmq_agent.contract.messages import ModelState
    from flockmq_agent.core.interfaces.backend import Bounds
    from flockmq_agent.core.signed_documents.retained import FleetSnapshot
    from flockmq_agent.core.signed_documents.selection import Document
    from flockmq_agent.core.signed_documents.signer import Signer
    from flockmq_agent.models.cases import Case
    from flockmq_agent.models.manifest import Draft, Manifest

EARLIER_BYTES_MAX: Final = 32 * 1024
"""Maximum size of a manifest's list of earlier versions. A version takes about 100 bytes, 19 more for each case, and
its labels if the manifest has others: 1 KB for COCO's, and 20 KB for those of LVIS."""
DIGEST_CHARACTERS: Final = 16
"""Length of the digests in that list. They only tell an operator's own versions apart, and no device trusts them."""


class SiteModels(msgspec.Struct):
    """What a site's summary says about its models. It is all that an operator at the backbone knows of its devices."""

    counters: dict[str, int] = {}
    models: dict[str, dict[str, int]] = {}
    """How many devices run each version of each model."""

    def mostly_runs(self, manifest: Manifest) -> bool:
        """Return whether most devices run a version."""
        devices = self.models.get(manifest.name, {})
        return 2 * devices.get(manifest.version, 0) > sum(devices.values())


def summary_of(site: str, retained: Mapping[str, bytes]) -> SiteModels:
    """Return a site's summary; an empty one if there is none."""
    try:
        return msgspec.json.decode(retained.get(f"flock/v1/{site}/summary", b""), type=SiteModels)
    except ValueError:  # summaries are not verified, and may be invalid
        return SiteModels()


def short_digest(value: object) -> str:
    """Return a digest of anything that a manifest can hold."""
    return sha256_of(msgspec.json.encode(value, order="sorted"))[:DIGEST_CHARACTERS]


def record_of(draft: Draft) -> VersionRecord:
    """Return what tells a version from all others."""
    classes = draft.options.classes  # their compressed form depends on the machine
    options = replace(draft.as_stated().options, classes=None)
    return VersionRecord(
        version=draft.version,
        file=draft.variants[0].content.sha256[:DIGEST_CHARACTERS],
        usage=short_digest([options, classes and classes.names(), draft.labels]),
        shape=draft.inputs[0].shape if draft.detection.format and draft.inputs else (),
        detection=draft.detection,
        cases=tuple(map(short_digest, draft.cases)),
        ranges=draft.named_ranges,
    )


def differences(old: VersionRecord, new: VersionRecord) -> list[str]:
    """Name what two versions do differently with their files, as in "other labels", as far as that is known."""
    if not old.usage:
        return []
    was, now = old.detection or Detection(), new.detection or Detection()
    differs = {
        "other labels": _classes(was) != _classes(now),
        "another format": was.format != now.format,
        "another size": old.shape != new.shape,
        "other labels or options": old.usage != new.usage,
    }
    return [what for what, is_different in differs.items() if is_different]


def _is_same(old: VersionRecord, new: VersionRecord) -> bool:
    return (old.version, old.file) == (new.version, new.file) and not differences(old, new)


def _classes(detection: Detection) -> tuple[str, ...]:
    """Return a detector's labels without a first one for the background, which releases up to 0.13.0 have packed."""
    labels = detection.labels
    return labels[1:] if labels and labels[0] and is_placeholder(labels[0]) else labels


class Lineage:
    """What a fleet's retained values say about the versions of one model.

    Args:
        name: The model.
        fleet: A device's retained messages on the model's topics (`signing.topics_of`).
        signer: The operator.
    """

    def __init__(self, name: str, fleet: FleetSnapshot, signer: Signer) -> None:
        topic = model_topic(site=fleet.site, name=name)
        self.current = _manifest_in(signer.current(topic))
        """The manifest that is published now."""
        stages = self.current.stages if self.current else ()
        names = {name, *(status_name(name, stage.name) for stage in stages)}
        statuses, digest = list(_statuses(fleet, names)), signer.replaces(topic)
        own = [status for status in statuses if status.manifest == digest]
        running = sum(status.state in RUNNING for status in own)
        against = [status for status in own if status.state in BAD or status.state == "held"]
        # A new robot runs a version that drops an input, since it has nothing to compare it with. That is no consent.
        lacks_consent = any("--ignore-readers" in status.reason for status in against)
        self.states: list[ModelState] = [
            status.state if status.manifest == digest else "missing"
            for status in (against if lacks_consent else statuses)
        ]
        """The states that count for the current manifest; `missing` if a device's status is about another one."""
        self.is_current_running = self.current is not None and (
            (running >= max(len(against), 1) and not lacks_consent)
            or summary_of(fleet.site, fleet.retained).mostly_runs(self.current)
        )
        """Whether the fleet has taken the current version: no fewer devices run it than reject it."""
        self.is_current_rejected = bool(against) and not running
        """Whether the current version has failed, and runs nowhere."""
        self.missed = _manifest_in(signer.missed(topic))
        """A later publication of this operator that the device or the backbone does not have."""
        self.unlisted = _replaced_by_earlier_releases(signer.identity, fleet.site, name)
        """The manifests that have run, and that no later one lists."""
        records = [*map(record_of, self.unlisted)]
        if (current := self.current) is not None:
            if current.earlier is msgspec.UNSET and current.counter > 1:
                records[:0] = _first_version(fleet, name, records)
            records += (
                replace(record, detection=record.detection or current.detection)
                for record in current.earlier or ()
            )
            if self.is_current_running:
                records.append(record_of(current))
        self.records = [
            record
            for position, record in enumerate(records)
            if not any(_is_same(record, later) for later in records[position + 1 :])
        ]
        """The versions that have run, the latest last."""

    def has_run(self, draft: Draft) -> bool:
        """Return whether the fleet runs or has run this version, with the same name, file, labels and options."""
        return self._find(draft) is not None

    def is_going_back(self, draft: Draft) -> bool:
        """Return whether a version has run, and devices may have got another one since.

        That also holds if an operator repeats the way back, which need not have reached every device.
        """
        record, current = self._find(draft), self.current
        if record is None or current is None or not _is_same(record, record_of(current)):
            return record is not None
        return current.rollout.is_urgent or record is not self.records[-1]

    def cases_passed_by(self, draft: Draft) -> list[Case]:
        """Return the cases of the current manifest that a version has passed when it ran."""
        record, cases = self._find(draft), self.current.cases if self.current else ()
        return [case for case in cases if record and short_digest(case) in record.cases]

    def ranges_for(self, draft: Draft) -> tuple[str, dict[str, Bounds]]:
        """Return the name and the output ranges of the version from which another one inherits them.

        A version that has run with ranges gets those again. Any other gets those of the version that it replaces,
        which after a failed version is the one before.
        """
        latest = self.missed or self.current
        has_failed = self.is_current_rejected and latest is self.current
        before = self.records[-1] if has_failed and self.records else None
        for record in self._find(draft), before, latest and record_of(latest):
            if record and record.ranges:
                return record.version, record.ranges
        return "", {}

    def _find(self, draft: Draft) -> VersionRecord | None:
        own = record_of(draft)
        return next((record for record in self.records if _is_same(record, own)), None)

    def earlier_than(self, draft: Draft, room_bytes: int) -> tuple[VersionRecord, ...]:
        """Return the list for a new version's manifest, without the oldest versions if it needs more room."""
        records = [
            replace(record, detection=None) if record.detection == draft.detection else record
            for record in self.records[-EARLIER_MAX:]
        ]
        while records and len(msgspec.json.encode(records)) > min(room_bytes, EARLIER_BYTES_MAX):
            del records[0]
        return tuple(records)


def _manifest_in(document: Document | None) -> Manifest | None:
    """Return the manifest in a document; None if there is no valid one."""
    with suppress(InvalidManifestError):
        return None if document is None else read_manifest(document.data)
    return None


def tried_versions(fleet: FleetSnapshot, name: str) -> list[TriedVersion]:
    """Return the versions of a model that the connected device has accepted, the latest last."""
    try:
        tried = msgspec.json.decode(
            fleet.retained.get(VERSIONS_TOPIC, b"{}"), type=dict[str, list[TriedVersion]]
        )
    except ValueError:
        return []
    return tried.get(name, [])


def _first_version(
    fleet: FleetSnapshot, name: str, known: Sequence[VersionRecord]
) -> list[VersionRecord]:
    """Return the fleet's first version from the device's history, unless it has failed or is known already.

    That history does not show a refusal for lack of consent, which only the first version cannot have met.
    """
    return [
        VersionRecord(version=old.version, file=old.file[:DIGEST_CHARACTERS], usage="")
        for old in tried_versions(fleet, name)
        if old.counter == 1 and old.file and not old.state
        if all(record.version != old.version for record in known)
    ]


def _statuses(fleet: FleetSnapshot, names: set[str]) -> Iterator[ModelStatus]:
    for topic, payload in fleet.retained.items():
        if classify(topic).name == "model-status" and parse(topic)["name"] in names:
            with suppress(PayloadInvalid):
                status = decode("model-status", payload)
                assert isinstance(status, ModelStatus)
                yield status


def _replaced_by_earlier_releases(identity: Path | None, site: str, name: str) -> list[Manifest]:
    """Return the versions that ran when this operator replaced them with a command of release 0.13.0 or earlier."""
    try:
        history = read_published(identity, site, name) if identity is not None else []
    except ModelMissing:
        return []
    unlisted = {
        old.manifest.counter - 1 for old in history if old.manifest.earlier is msgspec.UNSET
    }
    return [old.manifest for old in history if old.manifest.counter in unlisted and not old.unused]
