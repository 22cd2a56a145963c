"""Signs a version with an operator's key and publishes it; also decodes published manifests.

A version is published through any running device, as a retained manifest signed by the operator. Its counter is higher
than the current one. If two operators publish concurrently, the operator whose version loses gets an error.

This machine's clock must be right.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from flockmq.models.packing.output_ranges import with_inherited_ranges
from flockmq.models.publishing.consent import with_earlier_consent
from flockmq.models.publishing.history import note_states, remember
from flockmq.models.publishing.lineage import Lineage
from flockmq_agent.contract.errors import ModelUnusable
from flockmq_agent.contract.pending_change import OutcomeUnknown
from flockmq_agent.core.signed_documents.resigning import sign_again
from flockmq_agent.core.signed_documents.retained import publish_retained
from flockmq_agent.core.signed_documents.selection import read_document
from flockmq_agent.core.signed_documents.signer import SIGNER_TOPICS, trust_of
from flockmq_agent.models.cases import CASES_MAX, merge_cases
from flockmq_agent.models.manifest import (
    MANIFEST_BYTES_MAX,
    Manifest,
    encode_manifest,
    manifest_from_draft,
    read_manifest,
)
from flockmq_broker.api.errors import SecretUnusable
from flockmq_broker.api.runtime import wall_ms
from flockmq_broker.api.security import DAY_MS
from flockmq_broker.api.topics import model_topic

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

    from flockmq.models.publishing.upload import VersionFiles
    from flockmq_agent.core.signed_documents.access import FleetAccess
    from flockmq_agent.core.signed_documents.retained import FleetSnapshot
    from flockmq_agent.core.signed_documents.signer import Signer
    from flockmq_agent.models.manifest import Draft, Manifest


class PublishResult(msgspec.Struct):
    """The machine-readable result of publishing a version."""

    name: str
    site: str
    version: str | None = None
    """The published version; null if nothing was published because the fleet already has a version."""
    counter: int | None = None
    uploaded_bytes: int = 0
    running: int | None = None
    """How many devices run the version; null if the command did not wait for them."""

    def describe(self, days: float) -> str:
        """Return the result in a line, with the time for which devices may adopt the version."""
        return (
            f"{self.name} version {self.version} is current at site {self.site}, counter {self.counter}, "
            f"for {days:g} days"
        )


class SignedVersion(NamedTuple):
    """A version that is ready to be published."""

    manifest: Manifest
    data: bytes
    """The encoded manifest that was signed."""
    payload: bytes
    """The manifest with its signature, as published."""
    signer: Signer


def topics_of(name: str) -> list[str]:
    """Return the topics to read before a version is published."""
    return [
        *SIGNER_TOPICS,
        f"flock/v1/+/model-status/+/{name}",
        "flock/v1/+/status/+",
    ]


def sign_version(
    draft: Draft,
    fleet: FleetSnapshot,
    signer: Signer,
    days: float,
    counter: int | None = None,
    *,
    replace_cases: bool = False,
) -> SignedVersion:
    """Create the manifest of a version, and sign it if there is an identity.

    The manifest inherits the current manifest's test cases, so they also apply to versions without their own, and reach
    devices that join later. For rollbacks, the identity folder records whether devices run the current version.

    Args:
        draft: The version.
        fleet: A device's retained messages on the model's topics (`topics_of`).
        signer: The operator.
        days: For how long devices may adopt the version.
        counter: The value of --counter; None: one above the current counter and the operator's own last one.
        replace_cases: Whether the version's own cases replace all earlier ones.

    Raises:
        ModelUnusable: The counter is too low, or the manifest would be invalid.
        IdentityUnusable: The identity is not an operator's, or its certificate has expired.
        SecretUnusable: Other users may read a key, or it cannot be written.
    """
    now_ms = wall_ms()
    topic = model_topic(site=fleet.site, name=draft.name)
    current_counter = signer.highest_counter(topic)
    if counter is None:
        counter = signer.next_counter(topic)
    elif counter <= current_counter:
        raise ModelUnusable(
            f"--counter {counter} is not above the current {current_counter}; devices accept only higher ones"
        )
    lineage = Lineage(draft.name, fleet, signer)
    current = lineage.current
    cases_since = counter if replace_cases else 0
    if current is not None and not replace_cases:
        draft, cases_since = _with_cases_of(current, draft), current.cases_since
    try:
        manifest = manifest_from_draft(
            draft,
            site=fleet.site,
            counter=counter,
            made_ms=now_ms,
            expires_ms=now_ms + int(days * DAY_MS),
            replaces=signer.replaces(topic),
            cases_since=cases_since,
        )
        manifest = with_earlier_consent(manifest, lineage)
        room_bytes = MANIFEST_BYTES_MAX - len(encode_manifest(manifest)) - len(',"earlier":')
        manifest = msgspec.structs.replace(
            manifest, earlier=lineage.earlier_than(draft, room_bytes)
        )
        data = encode_manifest(manifest)
    except ValueError as error:
        raise ModelUnusable(f"{draft.name} version {draft.version}: {error}") from None
    payload = signer.sign(topic, data, now_ms)
    if signer.identity is not None and current is not None:
        note_states(signer.identity, current, lineage.states)
    return SignedVersion(manifest, data, payload, signer)


def sign_package(
    draft: Draft,
    files: VersionFiles,
    options: Mapping[str, float],
    fleet: FleetSnapshot,
    signer: Signer,
    days: float,
    counter: int | None = None,
    *,
    replace_cases: bool = False,
) -> SignedVersion:
    """Sign the version of a package, with `options` in place of the package's rollout settings. See `sign_version`.

    A version that says nothing about output ranges inherits them.
    If it goes back to a version that has run, nothing of the versions since may stop it: neither their inputs,
    outputs and classes, nor their speed, their forecasts and their cases.
    """
    lineage, rollout = Lineage(draft.name, fleet, signer), draft.rollout
    if lineage.is_going_back(draft):
        rollout = msgspec.structs.replace(
            rollout,
            latency_factor_max=0.0,
            error_factor_max=0.0,
            is_urgent=True,
            ignores_readers=True,
        )
        passed = () if replace_cases else lineage.cases_passed_by(draft)
        draft = msgspec.structs.replace(draft, cases=merge_cases(draft.cases, passed)[:CASES_MAX])
        replace_cases = True
    draft = _with_earlier_ranges(draft, files, lineage)
    draft = msgspec.structs.replace(draft, rollout=msgspec.structs.replace(rollout, **options))
    return sign_version(draft, fleet, signer, days, counter, replace_cases=replace_cases)


def _with_earlier_ranges(draft: Draft, files: VersionFiles, lineage: Lineage) -> Draft:
    """Return a version with the output ranges that it inherits. Raises ModelUnusable if they do not fit a new one."""
    source, ranges = lineage.ranges_for(draft)
    if not ranges or draft.ranges_are == "none" or draft.as_stated().options.ranges:
        return draft
    try:
        return with_inherited_ranges(draft, ranges, files.read_content)
    except ModelUnusable as error:
        if lineage.has_run(draft):
            return draft
        raise ModelUnusable(
            f"version {draft.version} cannot keep the output ranges of version {source}: {error}. Pack it with its "
            "own --range, or with --range none; in a swarm's folder, that is `range` in "
            f"{draft.name}-{draft.version}.toml"
        ) from None


def _with_cases_of(current: Manifest, draft: Draft) -> Draft:
    """Return a draft with the cases of the current manifest added. Raises ModelUnusable if they are too many."""
    cases = merge_cases(draft.cases, current.cases)
    if len(cases) > CASES_MAX:
        raise ModelUnusable(
            f"together with the test cases of version {current.version}, there are {len(cases)} cases, and the limit "
            f"is {CASES_MAX}; publish with --replace-cases"
        )
    return msgspec.structs.replace(draft, cases=cases)


async def publish_signed(
    signed: SignedVersion, access: FleetAccess, folder: Path | None, *, watches: bool = True
) -> PublishResult:
    """Publish a signed version, and remember it for rollbacks.

    Args:
        signed: The version.
        access: Connects to the fleet.
        folder: The folder of its package; None: unknown.
        watches: Whether to watch for a concurrent version; see `publish_retained`.

    Raises:
        ModelUnusable: Another operator published at the same time, and devices run that version.
        OutcomeUnknown: The version was sent, but the device has not confirmed it.
        NoDevice: The device refuses the version.
    """
    manifest = signed.manifest
    topic = model_topic(site=manifest.site, name=manifest.name)
    earlier = await sign_again(signed.signer, [topic])
    try:
        others = await publish_retained(
            access, topic, signed.payload, "version", earlier, watches=watches
        )
    except OutcomeUnknown:
        if access.identity is not None:  # devices may run it, so a rollback must know it
            with suppress(SecretUnusable):
                await asyncio.to_thread(remember, access.identity, manifest, signed.data, folder)
        raise
    if access.identity is not None:
        try:
            await asyncio.to_thread(remember, access.identity, manifest, signed.data, folder)
        except SecretUnusable as error:
            raise ModelUnusable(
                f"the version was published, but not stored for a rollback: {error}"
            ) from None
    await asyncio.to_thread(signed.signer.check_conflicts, topic, signed.payload, others)
    return PublishResult(manifest.name, manifest.site, manifest.version, manifest.counter)


class SignedManifest(NamedTuple):
    """A manifest and its signer."""

    manifest: Manifest
    signer: str
    """Who signed the manifest, as `flockmq model list --json` shows it, such as `operator NAME`."""


def read_signed_manifest(payload: bytes, topic: str, identity: Path | None) -> SignedManifest:
    """Decode a published manifest, and check its signature.

    Args:
        payload: The value of the topic.
        topic: The topic.
        identity: Identity folder of a member of the fleet; None: the signature is not checked.

    Raises:
        ManifestSignatureError: The signature is invalid or not from this fleet, or the payload cannot be decoded.
        InvalidManifestError: The manifest is invalid.
    """
    document = read_document(trust_of(identity, {}), topic, payload)
    return SignedManifest(read_manifest(document.data), document.signer)
