"""Signs a version with an operator's key, and publishes it as the fleet's current one.

A version is published through any running device, as a retained manifest signed by the operator. Its counter is higher
than the current one. If two operators publish at the same time, the one whose version is not used gets an error.

This machine's clock must be right.
"""

from __future__ import annotations

import asyncio
import contextlib
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from flockmq.agent.errors import ModelUnusable
from flockmq.agent.local_topics import VERSIONS_TOPIC
from flockmq.agent.messages import ModelStatus, PayloadInvalid, decode
from flockmq.agent.models.adopt.acceptance import ManifestRefused, manifest_digest
from flockmq.agent.models.package.manifest import (
    ManifestInvalid,
    encode_manifest,
    manifest_from_draft,
)
from flockmq.agent.models.publishing.history import note_states, remember
from flockmq.agent.models.publishing.signed_manifest import read_signed_manifest
from flockmq.agent.models.transfer.content import sha256_of
from flockmq.agent.signed.retained import publish_retained
from flockmq.agent.signed.signer import (
    SIGNED_TOPICS,
    highest_counter,
    sign_document,
)
from flockmq.broker.errors import SecretUnusable
from flockmq.broker.identity.limits import DAY_MS
from flockmq.broker.runtime.wall_clock import wall_ms
from flockmq.broker.signing.model_envelope import SignatureInvalid
from flockmq.broker.topic_names import model_topic
from flockmq.broker.topics import classify, parse

if TYPE_CHECKING:
    from collections.abc import Iterable
    from pathlib import Path

    from flockmq.agent.messages import ModelState
    from flockmq.agent.models.package.manifest import Draft, Manifest
    from flockmq.agent.signed.access import FleetAccess
    from flockmq.agent.signed.retained import FleetSnapshot

__all__ = [
    "Published",
    "SignedVersion",
    "check_after",
    "current_manifest",
    "publish_signed",
    "sign_version",
    "topics_of",
]


class Published(msgspec.Struct):
    """The result, for programs."""

    name: str
    site: str
    version: str | None = None
    """Null: nothing was published, since the fleet has a version."""
    counter: int | None = None
    uploaded_bytes: int = 0
    running: int | None = None
    """How many devices run it; null: nobody waited for them."""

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


def topics_of(name: str) -> list[str]:
    """Return the topics to read before a version is published."""
    return [
        *SIGNED_TOPICS,
        VERSIONS_TOPIC,
        f"flock/v1/+/model-status/+/{name}",
        "flock/v1/+/status/+",
    ]


def current_manifest(fleet: FleetSnapshot, name: str, identity: Path | None) -> Manifest | None:
    """Return the manifest that is published now; None without one, or if its signature is invalid."""
    topic = model_topic(site=fleet.site, name=name)
    payload = fleet.retained.get(topic)
    if payload is None:
        return None
    try:
        return read_signed_manifest(payload, topic, identity).manifest
    except (SignatureInvalid, ManifestInvalid):
        return None


def check_after(
    current: Manifest | None, name: str, after: int | None, counter_within: int = 0
) -> None:
    """Refuse to publish if somebody else has done so since the operator looked. Raises ModelUnusable.

    Args:
        current: The published version; None if there is none.
        name: The model.
        after: The counter that the operator expects; None: any.
        counter_within: The counter that a site reports, for a publisher at the broker where sites meet.
    """
    counter = max(0 if current is None else current.counter, counter_within)
    if after in {None, counter}:
        return
    found = f"a version published within the site has {counter}" if counter else "there is none"
    if current is not None and current.counter == counter:
        found = f"version {current.version} has {counter} at site {current.site}"
    raise ModelUnusable(
        f"--after {after}: that is not the current counter of {name}, since {found}; `flockmq model history` shows who "
        "published it"
    )


def sign_version(
    draft: Draft,
    fleet: FleetSnapshot,
    identity: Path | None,
    days: float,
    counter: int | None = None,
) -> SignedVersion:
    """Create the manifest of a version, and sign it if there is an identity.

    For rollbacks, the identity folder also remembers whether devices run the present version.

    Args:
        draft: The version.
        fleet: What a device has retained on `topics_of` the model.
        identity: The operator's identity folder.
        days: For how long devices may adopt the version.
        counter: The value of --counter; None: one above the current counter.

    Raises:
        ModelUnusable: The counter is too low, or the manifest would be invalid.
        IdentityUnusable: The identity is not an operator's, or its certificate has expired.
        SecretUnusable: Other users may read a key, or it cannot be written.
    """
    now_ms = wall_ms()
    topic = model_topic(site=fleet.site, name=draft.name)
    current = current_manifest(fleet, draft.name, identity)
    current_counter = highest_counter(fleet.retained.get(VERSIONS_TOPIC), draft.name)
    if current is not None:
        current_counter = max(current.counter, current_counter)
    if counter is None:
        counter = current_counter + 1
    elif counter <= current_counter:
        raise ModelUnusable(
            f"--counter {counter} is not above the current {current_counter}; devices accept only higher ones"
        )
    try:
        manifest = manifest_from_draft(
            draft,
            site=fleet.site,
            counter=counter,
            made_ms=now_ms,
            expires_ms=now_ms + int(days * DAY_MS),
            replaces="" if current is None else manifest_digest(fleet.retained[topic]),
        )
        data = encode_manifest(manifest)
    except ValueError as error:
        raise ModelUnusable(f"{draft.name} version {draft.version}: {error}") from None
    payload = sign_document(identity, data, "model", fleet.retained, now_ms)
    if identity is not None and current is not None:
        note_states(identity, current, _states(fleet, current))
    return SignedVersion(manifest, data, payload)


def _states(fleet: FleetSnapshot, manifest: Manifest) -> list[ModelState]:
    """Return what each device that follows the model reports about a version; `missing` if it is about another one."""
    published = fleet.retained[model_topic(site=fleet.site, name=manifest.name)]
    digest = manifest_digest(published)
    states: list[ModelState] = []
    for topic, payload in fleet.retained.items():
        if classify(topic).name == "model-status" and parse(topic)["name"] == manifest.name:
            with contextlib.suppress(PayloadInvalid):
                status = decode("model-status", payload)
                assert isinstance(status, ModelStatus)
                states.append(status.state if status.manifest == digest else "missing")
    return states


async def publish_signed(
    signed: SignedVersion, access: FleetAccess, folder: Path | None
) -> Published:
    """Publish a signed version, and remember it for rollbacks.

    Args:
        signed: The version.
        access: Connects to the fleet.
        folder: The folder of its package; None: unknown.

    Raises:
        ModelUnusable: Another operator published at the same time, and devices run that version.
        NoDevice: The device refuses the version.
    """
    manifest = signed.manifest
    topic = model_topic(site=manifest.site, name=manifest.name)
    others = await publish_retained(access, topic, signed.payload)
    await asyncio.to_thread(_finish, signed, topic, others, access.identity, folder)
    return Published(manifest.name, manifest.site, manifest.version, manifest.counter)


def _finish(
    signed: SignedVersion,
    topic: str,
    others: Iterable[bytes],
    identity: Path | None,
    folder: Path | None,
) -> None:
    """Remember a published version, and check that no other one with its counter wins."""
    manifest = signed.manifest
    if identity is not None:
        try:
            remember(identity, manifest, signed.data, folder)
        except SecretUnusable as error:
            raise ModelUnusable(
                f"the version was published, but not stored for a rollback: {error}"
            ) from None
    for other in others:
        with contextlib.suppress(SignatureInvalid, ManifestInvalid, ManifestRefused):
            rival, signer = read_signed_manifest(other, topic, identity)
            if rival.counter == manifest.counter and manifest_digest(other) > sha256_of(
                signed.data
            ):
                raise ModelUnusable(
                    f"version {rival.version} of {manifest.name}, signed by {signer}, was published at the same time, "
                    f"and devices run that one; to replace it, publish version {manifest.version} again"
                )
