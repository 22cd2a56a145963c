"""Rollback: republishes an earlier version of a model under a new counter, so counters never decrease.

The operator's identity folder has the published versions (`history.py`). The files that still exist are uploaded first.
The version is published even if the upload fails, because a rollback must stop a bad version. For the same
reason, a version that has run before returns to all devices at once, with its own cases only.
"""

from __future__ import annotations

import asyncio
from itertools import takewhile
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from flockmq.models.publishing.history import REJECTED, read_published
from flockmq.models.publishing.lineage import Lineage, tried_versions
from flockmq.models.publishing.signing import (
    PublishResult,
    SignedVersion,
    publish_signed,
    sign_version,
    topics_of,
)
from flockmq.models.publishing.upload import UploadResult, upload
from flockmq_agent.contract.errors import ModelMissing, ModelUnusable, NoDevice
from flockmq_agent.contract.pending_change import OutcomeUnknown
from flockmq_agent.core.signed_documents.retained import fetch_retained
from flockmq_agent.core.signed_documents.signer import Signer
from flockmq_agent.models.manifest import RolloutPolicy
from flockmq_agent.models.packages.package import read_package

if TYPE_CHECKING:
    from pathlib import Path

    from flockmq.models.publishing.history import PublishedVersion
    from flockmq_agent.core.signed_documents.access import FleetAccess
    from flockmq_agent.core.signed_documents.retained import FleetSnapshot
    from flockmq_agent.models.manifest import Manifest
    from flockmq_agent.models.packages.package import Package

ROLLBACK_DAYS: Final = 365.0
"""Default number of days for which devices may adopt the republished version."""
AT_ONCE: Final = RolloutPolicy(
    error_share_max=1.0,
    latency_factor_max=0.0,
    error_factor_max=0.0,
    is_urgent=True,
    ignores_readers=True,
)
"""The rollout of a version that has run before. It has no canaries and no health window, and is not compared with the
bad version, which may well be faster, or have more inputs, outputs and classes."""
MISSING_FILES: Final = (
    "devices without these files keep their present version until another device can supply them"
)


class RollbackResult(NamedTuple):
    """The result of a rollback."""

    published: PublishResult
    lines: list[str]
    """The human-readable report."""


class _Earlier(NamedTuple):
    """An earlier version, signed again."""

    signed: SignedVersion
    folder: Path | None
    """The folder that the version was published from; None if unknown."""
    package: Package | None
    """The package in that folder; None if a file is missing or has changed."""


class _Choice(NamedTuple):
    """The version to go back to, and what is needed to sign it."""

    earlier: PublishedVersion
    current: Manifest
    signer: Signer
    lineage: Lineage


class PreparedRollback(NamedTuple):
    """An earlier version that is signed and uploaded, but not published."""

    access: FleetAccess
    fleet: FleetSnapshot
    earlier: _Earlier
    days: float
    uploaded: UploadResult | None
    failure: str
    """Why the files were not uploaded."""

    async def publish(self) -> RollbackResult:
        """Publish the version.

        Raises:
            ModelUnusable: Another operator published concurrently, and devices run that version.
            OutcomeUnknown: The version was sent, but the device has not confirmed it.
            NoDevice: The device refuses the version, or cannot be reached.
        """
        signed, folder, _ = self.earlier
        try:
            published = await publish_signed(signed, self.access, folder)
        except OutcomeUnknown as error:
            name, version = signed.manifest.name, signed.manifest.version
            raise OutcomeUnknown(
                f"{error}, or repeat this with `flockmq model rollback {name} --to {version}`: without --to, it "
                "could go back one version too far"
            ) from None
        lines, uploaded = [published.describe(self.days)], self.uploaded
        if uploaded is None:
            lines.append(f"its files were not uploaded, and {MISSING_FILES}: {self.failure}")
            return RollbackResult(published, lines)
        published.uploaded_bytes = uploaded.sent_bytes
        if uploaded.sent_bytes:
            lines.append(f"uploaded {uploaded.sent_bytes:,} bytes to {uploaded.device}")
        elif uploaded.missing:
            where = f" and {folder} lack" if folder is not None else " lacks"
            lines.append(
                f"{uploaded.device}{where} some of its files, and {MISSING_FILES}; upload them by publishing the old "
                "package with `flockmq model publish`"
            )
        return RollbackResult(published, lines)


async def previous_version(name: str, access: FleetAccess, identity: Path, replaces: str) -> str:
    """Return the version that a rollback would go back to. Arguments and errors are those of `prepare_rollback`."""
    fleet = await fetch_retained(access, topics_of(name))
    choice = await asyncio.to_thread(_choose, name, fleet, identity, None, replaces)
    return choice.earlier.manifest.version


async def prepare_rollback(
    name: str,
    access: FleetAccess,
    identity: Path,
    *,
    version: str | None = None,
    replaces: str | None = None,
    days: float = ROLLBACK_DAYS,
    ignores_readers: bool = False,
) -> PreparedRollback:
    """Sign an earlier version again, and upload its files.

    Args:
        name: The model.
        access: Connects to the fleet.
        identity: The operator's identity folder.
        version: The version to go back to; None selects the last version that ran and is older than the current one.
            A second rollback thus never returns to the version that the first has left.
        replaces: Precondition: this version must be current, and its predecessor must be in the identity folder. None
            accepts any.
        days: For how long devices may adopt the version.
        ignores_readers: The consent for a version that has not run. That of its first publication does not count.

    Raises:
        ModelMissing: The operator's identity folder has no such version.
        ModelUnusable: A version other than `replaces` is current, or its predecessor is unknown.
        IdentityUnusable: The identity is not an operator's, or its certificate has expired.
        SecretUnusable: Other users may read a key.
        NoDevice: No device answers.
    """
    fleet = await fetch_retained(access, topics_of(name))
    earlier = await asyncio.to_thread(
        _sign_earlier,
        name,
        fleet,
        identity,
        version,
        replaces,
        days,
        ignores_readers=ignores_readers,
    )
    signed, _, package = earlier
    try:
        uploaded = await upload(access, fleet, signed.payload, signed.manifest, package)
    except NoDevice as error:
        return PreparedRollback(access, fleet, earlier, days, None, str(error))
    return PreparedRollback(access, fleet, earlier, days, uploaded, "")


def _sign_earlier(
    name: str,
    fleet: FleetSnapshot,
    identity: Path,
    version: str | None,
    replaces: str | None,
    days: float,
    *,
    ignores_readers: bool,
) -> _Earlier:
    """Find the version to go back to, and sign it with a new counter."""
    (old, folder, unused), current, signer, lineage = _choose(
        name, fleet, identity, version, replaces
    )
    package = _package_of(old, folder)
    draft = old if package is not None else msgspec.structs.replace(old, deltas=())
    if (old.counter != current.counter and not unused) or lineage.is_going_back(old):
        rollout = AT_ONCE
    else:
        rollout = msgspec.structs.replace(
            old.rollout, ignores_readers=ignores_readers or msgspec.UNSET
        )
    draft = msgspec.structs.replace(draft, rollout=rollout)
    return _Earlier(sign_version(draft, fleet, signer, days, replace_cases=True), folder, package)


def _choose(
    name: str, fleet: FleetSnapshot, identity: Path, version: str | None, replaces: str | None
) -> _Choice:
    """Find the version to go back to."""
    history = _with_states(read_published(identity, fleet.site, name), fleet, name)
    signer = Signer(identity, fleet.of_all_sites)
    lineage = Lineage(name, fleet, signer)
    current = lineage.current
    if current is None or lineage.missed:
        current = history[-1].manifest
    if replaces is not None and current.version != replaces:
        raise ModelUnusable(
            f"version {current.version} of {name} is now current instead of {replaces}; check whether you still want "
            "to roll back"
        )
    earlier = _find_earlier(history, current, version)
    old = earlier.manifest
    counters = {entry.manifest.counter for entry in history}
    if replaces is not None and any(
        counter not in counters for counter in range(old.counter + 1, current.counter)
    ):
        raise ModelUnusable(
            f"{identity} is missing versions of {name} that were published after {old.version}, so the previous one is "
            f"unknown here; use `flockmq model rollback {name}` where they were published"
        )
    return _Choice(earlier, current, signer, lineage)


def _with_states(
    history: list[PublishedVersion], fleet: FleetSnapshot, name: str
) -> list[PublishedVersion]:
    """Add the connected device's failure states for the versions that another operator has replaced.

    The local history has no state for those versions, because states are recorded when this operator replaces a
    version.
    """
    states = {
        (attempt.counter, attempt.version): attempt.state for attempt in tried_versions(fleet, name)
    }
    counters = {entry.manifest.counter for entry in history}
    return [
        entry
        if entry.manifest.counter + 1 in counters
        else entry._replace(
            unused=entry.unused or states.get((entry.manifest.counter, entry.manifest.version), "")
        )
        for entry in history
    ]


def _find_earlier(
    history: list[PublishedVersion], current: Manifest, version: str | None
) -> PublishedVersion:
    """Return the version to go back to.

    Raises:
        ModelMissing: There is none.
    """
    if version is not None:
        earlier = [entry for entry in history if entry.manifest.version == version]
    else:
        # A version is as old as its first publication, since a rollback publishes it again.
        older = list(takewhile(lambda entry: not _is_same(entry.manifest, current), history))
        others = [
            entry
            for entry in history
            if any(_is_same(entry.manifest, old.manifest) for old in older)
        ]
        candidates = [entry for entry in others if not _is_rejected(entry, history)]
        earlier = [entry for entry in candidates if not entry.unused] or candidates
    if earlier:
        return earlier[-1]
    states = {entry.manifest.version: entry.unused for entry in history}
    versions = ", ".join(
        f"{name} ({state} on devices)" if state in REJECTED else name
        for name, state in states.items()
    )
    if version is not None:
        raise ModelMissing(
            f"there is no earlier version {version} of {current.name}; known versions: {versions}"
        )
    raise ModelMissing(
        f"{current.name} has no usable version older than {current.version}; `flockmq model rollback {current.name} "
        f"--to VERSION` takes any of the known versions: {versions}"
    )


def _is_rejected(version: PublishedVersion, history: list[PublishedVersion]) -> bool:
    """Return whether devices rejected a version's files when they were last published."""
    return [each for each in history if _is_same(each.manifest, version.manifest)][-1].is_rejected


def _is_same(one: Manifest, other: Manifest) -> bool:
    """Return whether two manifests give the same results, or are one version that has inherited different ranges."""
    if one.version == other.version and _used_files(one.as_stated()) == _used_files(
        other.as_stated()
    ):
        return True
    return _used_files(one) == _used_files(other)


def _used_files(manifest: Manifest) -> tuple[object, ...]:
    """Return what determines the results of a version: its variants, labels, options and format."""
    return manifest.variants, manifest.labels, manifest.options, manifest.detection


def _package_of(old: Manifest, folder: Path | None) -> Package | None:
    """Return the package that a version was published from; None if a file is missing or has changed."""
    if folder is None:
        return None
    try:
        package = read_package(folder)
        for content in old.contents:
            if content.sha256 not in package.files:
                return None
            package.read_content(content.sha256)
    except ModelMissing:
        return None
    return package
