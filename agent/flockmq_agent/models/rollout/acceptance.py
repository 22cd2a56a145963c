"""Validates model manifests on a device. This is the last check before any model file is fetched.

`flockmq_agent/core/signed_documents/selection.py` has the rules for all signed documents. In addition, a manifest must
not have expired, unless this device accepted it before, and must have a variant that runs here. The new counter is
stored before anything else happens, so it survives a crash; only a return to a version that is still loaded does not
wait for a full disk. Failed manifests are remembered too: the same manifest is
not tried again, and its version only under a higher counter. A manifest that has expired or failed here yields to
another manifest with the same counter.

A fleet without identities has no operators and no signatures. There a device accepts manifests only if its
configuration sets `unsigned`, and then from any client that reaches its broker.

The clock must give the latest time known. Source: TUF and Uptane for the attacks (rollback, freeze, fast-forward).
"""

from __future__ import annotations

import contextlib
from dataclasses import dataclass
from hashlib import sha256
from typing import TYPE_CHECKING, Final, Literal

from flockmq_agent.core.signed_documents.history import FailedManifest
from flockmq_agent.core.signed_documents.selection import (
    DocumentRefusedError,
    DocumentValidator,
    SupersededError,
    read_document,
)
from flockmq_agent.models.manifest import (
    InvalidManifestError,
    Manifest,
    Variant,
    manifest_of_stage,
    read_manifest,
)
from flockmq_broker.api.errors import SecretUnusable
from flockmq_broker.api.security import (
    ManifestSignatureError,
    manifest_in,
    read_envelope,
)
from flockmq_broker.api.topics import parse

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from flockmq_agent.core.signed_documents.history import ManifestHistory
    from flockmq_agent.core.signed_documents.selection import Document
    from flockmq_agent.engine.model_kinds import Kind
    from flockmq_broker.api.security import ModelTrust, WallClockReading

UNSIGNED_ADVICE: Final = (
    "this fleet has no identities, so manifests cannot be signed; create identities (docs/guide/security.md), or set "
    "unsigned = true in [model], or beside a camera's detector, to accept manifests from anyone"
)


class ManifestRefusedError(Exception):
    """A manifest is not accepted.

    Args:
        reason: The category under which the refusal is counted.
        detail: A human-readable explanation.
        published: The manifest, if an operator signed it.
        other: The manifest that wins against it, if there is one and this device still has it.
    """

    def __init__(
        self,
        reason: str,
        detail: str = "",
        published: PublishedManifest | None = None,
        other: PublishedManifest | None = None,
    ) -> None:
        super().__init__(f"{reason}: {detail}" if detail else reason)
        self.reason = reason
        self.published, self.other = published, other


class CounterNotStoredError(ManifestRefusedError):
    """The new counter cannot be written to disk now; a retry may succeed."""

    def __init__(self, detail: str, accepted: AcceptedManifest) -> None:
        super().__init__("not stored", detail, accepted)
        self.accepted = accepted


class CounterConflictError(ManifestRefusedError):
    """Another manifest has the same counter and a greater digest, so it wins.

    Args:
        published: The refused manifest.
        other: The winning manifest, or None if this device no longer has it.
    """

    def __init__(self, published: PublishedManifest, other: PublishedManifest | None) -> None:
        winner = "another manifest" if other is None else f"version {other.manifest.version}"
        manifest = published.manifest
        super().__init__(
            "counter used twice",
            f"{winner} has the same counter, {manifest.counter}, and wins; "
            f"publish {manifest.version} again to run it",
            published,
            other,
        )


@dataclass(frozen=True, slots=True)
class PublishedManifest:
    """A valid manifest, with the payload that contains it."""

    manifest: Manifest
    payload: bytes
    """The payload as published, including the signature envelope."""
    sha256: str
    """Digest of the manifest's bytes."""


@dataclass(frozen=True, slots=True)
class AcceptedManifest(PublishedManifest):
    """A manifest that this device accepted."""

    variant: Variant
    """The variant for this device."""


class ManifestValidator:
    """Decides which manifests of one model a device accepts.

    Args:
        topic: The topic of the model's manifests.
        trust: Verifies signatures; None if there are no identities.
        unsigned: Whether to accept unsigned manifests if there are no identities.
        history: Remembers earlier manifests.
        moment: Returns the time.
        kinds: The kinds that run here, in order of preference.
        stage: The stage that this device runs; empty for the whole model.
    """

    def __init__(
        self,
        topic: str,
        trust: ModelTrust | None,
        history: ManifestHistory,
        moment: Callable[[], WallClockReading],
        kinds: tuple[Kind, ...],
        *,
        unsigned: bool,
        stage: str = "",
    ) -> None:
        self._topic = topic
        self._stage = stage
        name = parse(topic)["name"]
        self._model = f"{name}/{stage}" if stage else name
        """The model's key in the history."""
        self._trust = trust
        self._history = history
        self._documents = DocumentValidator(history, trust)
        self._moment = moment
        self._kinds = kinds
        self._unsigned = unsigned
        self.unverified: Mapping[str, int] = trust.watch(topic) if trust is not None else {}
        """Number of messages on the topic that failed signature verification, by reason."""

    def accept(self, payload: bytes) -> AcceptedManifest:
        """Accept a manifest and store its counter. Blocks on the disk write.

        Args:
            payload: The manifest as published.

        Raises:
            ManifestRefusedError: The manifest is not accepted, and nothing has changed.
            CounterNotStoredError: The counter could not be stored; a retry may succeed.
        """
        accepted, document = self._examine(payload)
        self._store(accepted, document)
        return accepted

    def accept_again(self, accepted: AcceptedManifest, *, needs_disk: bool = True) -> None:
        """Repeat the checks of `accept` whose result can change over time, such as the operator's revocation.

        If `needs_disk` is False, a counter that cannot be stored is kept in memory and saved with the next write.

        Raises:
            ManifestRefusedError: The manifest is no longer accepted.
            CounterNotStoredError: The counter could not be stored; a retry may succeed.
        """
        document = self._verify(accepted.payload)
        self._check(document, accepted)
        if needs_disk:
            self._store(accepted, document)
        else:
            with contextlib.suppress(SecretUnusable):
                self._documents.store(self._model, document, counts_at_once=True)

    def check_manifest(self, payload: bytes) -> AcceptedManifest:
        """Check a manifest as `accept` does, without storing anything.

        Raises:
            ManifestRefusedError: The manifest would not be accepted.
        """
        return self._examine(payload)[0]

    def last_good(self) -> AcceptedManifest | None:
        """Return the last version that passed its health window, even if its operator was revoked since; or None."""
        payload = self._history.good(self._model)
        if payload is None:
            return None
        try:
            return self._select_variant(self._read(payload))
        except ManifestRefusedError:
            return None

    def has_expired(self, published: PublishedManifest) -> bool:
        """Return whether a manifest has expired by the clock as it is now."""
        return self._moment().now_ms > published.manifest.expires_ms

    def store_good(self, accepted: AcceptedManifest) -> None:
        """Record that a version passed its health window, so that the device starts with it after a restart.

        Raises:
            SecretUnusable: The history cannot be written.
        """
        self._history.store_good(self._model, accepted.payload, accepted.sha256)

    def start_trial(self, accepted: AcceptedManifest) -> int:
        """Record that this boot tries a version. Return the number of earlier boots that did.

        Raises:
            SecretUnusable: The history cannot be written.
        """
        return self._history.start_trial(self._model, accepted.sha256)

    def cancel_trial(self, accepted: AcceptedManifest) -> None:
        """Undo `start_trial`: the device stops cleanly during the trial, so this boot does not count as a crash.

        Raises:
            SecretUnusable: The history cannot be written.
        """
        self._history.cancel_trial(self._model, accepted.sha256)

    def failure(self, accepted: AcceptedManifest) -> FailedManifest | None:
        """Return how a manifest failed on this device, or None."""
        return self._history.failure(self._model, accepted.sha256)

    def store_failed(
        self, accepted: AcceptedManifest, state: Literal["failed", "rolled-back"], reason: str
    ) -> None:
        """Record that a manifest failed, so that it is not tried again.

        Raises:
            SecretUnusable: The history cannot be written; the failure is remembered until a restart.
        """
        self._history.store_failed(self._model, FailedManifest(accepted.sha256, state, reason))

    # Internal.

    def _examine(self, payload: bytes) -> tuple[AcceptedManifest, Document]:
        """Validate a payload. Return its manifest, and the document to store in the history."""
        document = self._verify(payload)
        published = self._read(payload)
        self._check(document, published)
        return self._select_variant(published), document

    def _verify(self, payload: bytes) -> Document:
        """Verify the signature, unless this device accepts unsigned manifests."""
        if self._trust is None and not self._unsigned:
            raise ManifestRefusedError("unsigned", UNSIGNED_ADVICE)
        try:
            return read_document(self._trust, self._topic, payload)
        except ManifestSignatureError as error:
            raise ManifestRefusedError(error.reason, error.detail) from None

    def _read(self, payload: bytes) -> PublishedManifest:
        """Decode and validate the manifest in a payload."""
        data = _manifest_in(payload)
        try:
            manifest = read_manifest(data)
        except InvalidManifestError as error:
            raise ManifestRefusedError("unreadable", str(error)) from None
        ids = parse(self._topic)
        if (manifest.site, manifest.name) != (ids["site"], ids["name"]):
            raise ManifestRefusedError(
                "another model's", f"it is for {manifest.name} of site {manifest.site}"
            )
        return PublishedManifest(manifest, payload, sha256(data).hexdigest())

    def _check(self, document: Document, published: PublishedManifest) -> None:
        """Check counter, key and expiry."""
        try:
            was_accepted = self._documents.was_accepted(self._model, document, self._gives_way)
        except SupersededError as error:
            highest = self._history.highest_counter(self._model)
            other = None if highest is None else self._find_stored(highest.sha256)
            if error.winner:
                raise CounterConflictError(published, other) from None
            raise ManifestRefusedError(error.reason, error.detail, published, other) from None
        except DocumentRefusedError as error:
            raise ManifestRefusedError(error.reason, error.detail, published) from None
        if not was_accepted and self.has_expired(published):
            advice = "publish the version again, or set this device's clock if that is wrong"
            raise ManifestRefusedError(
                "expired", f"this device's clock shows {self._moment()}; {advice}", published
            )

    def _gives_way(self, digest: str) -> bool:
        """Return whether a manifest yields to others with the same counter, because it has failed here or expired."""
        if self._history.failure(self._model, digest) is not None:
            return True
        stored = self._find_stored(digest)
        return stored is not None and self.has_expired(stored)

    def _store(self, accepted: AcceptedManifest, document: Document) -> None:
        try:
            self._documents.store(self._model, document)
        except SecretUnusable as error:
            raise CounterNotStoredError(str(error), accepted) from None

    def _find_stored(self, digest: str) -> PublishedManifest | None:
        """Return the stored manifest with this digest, or None."""
        payloads = self._history.taken(self._model)
        match = next((payload for payload in payloads if manifest_digest(payload) == digest), None)
        return None if match is None else self._read(match)

    def _select_variant(self, published: PublishedManifest) -> AcceptedManifest:
        """Return the manifest together with the preferred variant that runs on this device."""
        manifest = published.manifest
        if self._stage:
            stage = manifest.stage(self._stage)
            if stage is None:
                there = ", ".join(stage.name for stage in manifest.stages) or "none"
                raise ManifestRefusedError(
                    "no stage", f"it has no stage {self._stage}; its stages are: {there}", published
                )
            manifest = manifest_of_stage(manifest, stage)
        variants = (manifest.variant(kind) for kind in self._kinds)
        variant = next((candidate for candidate in variants if candidate is not None), None)
        if variant is None:
            there = ", ".join(candidate.kind for candidate in manifest.variants)
            local_kinds = ", ".join(self._kinds)
            raise ManifestRefusedError(
                "no variant",
                f"the version has files for {there}, but this device runs {local_kinds}",
                published,
            )
        return AcceptedManifest(manifest, published.payload, published.sha256, variant)


def manifest_digest(payload: bytes) -> str:
    """Return the digest of the manifest in a published payload.

    Raises:
        ManifestRefusedError: The payload contains no manifest.
    """
    return sha256(_manifest_in(payload)).hexdigest()


def _manifest_in(payload: bytes) -> bytes:
    """Return the bytes of the manifest in a published payload.

    Raises:
        ManifestRefusedError: The payload contains no manifest.
    """
    try:
        return manifest_in(read_envelope(payload))
    except ManifestSignatureError as error:
        raise ManifestRefusedError(error.reason, error.detail) from None
