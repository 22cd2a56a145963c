"""Decides which model manifests a device accepts: checks signatures (`model_signature.py`) and revocations.

On topics of class `model`, only manifests that an operator has signed are accepted, with their counter as the rank.
Deletions cannot be signed, so they are refused. So no device can replace a manifest in the retained map by claiming a
higher counter. When an operator is revoked, everything that the operator ever signed is refused.

Results are cached, because each neighbour sends the same manifest, and a check takes 0.24 ms with one key in the chain,
0.74 ms with eight.
"""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from hashlib import sha256
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_broker.base.bounded_dicts import store_newest
from flockmq_broker.security.signing.model_envelope import ManifestSignatureError, is_superseded
from flockmq_broker.security.signing.model_signature import (
    ManifestSignature,
    verify_document,
    verify_manifest,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

RESULTS_MAX: Final = 256
"""Cached results: more than a fleet has models, under 1 KB each. The cache is emptied when it is full."""

OPERATORS_MAX: Final = 64
"""Operators whose newest keys are remembered. Only the fleet's authority can certify more. An estimate, not
measured."""


class _NewestKey(NamedTuple):
    """The newest key of an operator."""

    keys: tuple[tuple[int, bytes], ...]
    """The key's chain, as far as it is known."""
    serial: int
    """The serial number of the operator's certificate."""


class ModelTrust:
    """Checks the model manifests that one device receives.

    Args:
        fleet: The name of the device's fleet.
        authority_pem: Certificate of the fleet's authority.
        revoked: Returns the serial numbers of revoked certificates.
    """

    def __init__(
        self, fleet: str, authority_pem: bytes, revoked: Callable[[], Collection[int]]
    ) -> None:
        self._fleet = fleet
        self._authority_pem = authority_pem
        self._revoked = revoked
        self._results: dict[tuple[str, bytes], ManifestSignature | ManifestSignatureError] = {}
        """Cached verification results, by topic and digest of the payload."""
        self._newest: dict[str, _NewestKey] = {}
        """The newest key of each operator, the most recently used last."""
        self.on_revocation: list[Callable[[], None]] = []
        """Callbacks that are run after a revocation."""
        self._refused: dict[str, Counter[str]] = {}
        """By topic: the counters of `watch`."""

    def verify(self, topic: str, payload: bytes) -> ManifestSignature:
        """Verify the signature of a manifest on a topic of class `model`.

        Raises:
            ManifestSignatureError: No operator of the fleet signed it, or the operator is revoked.
        """
        result = self.signature_of(topic, payload)
        if self.is_revoked(result.serial):
            raise ManifestSignatureError("operator revoked", result.operator)
        self._remember_key(result)
        return result

    def verify_request(self, kind: str, payload: bytes) -> ManifestSignature:
        """Verify the signature of a request that only an operator may make. The caller checks whom it addresses.

        Raises:
            ManifestSignatureError: No operator of the fleet signed it with a current key, or the operator is revoked.
        """
        signature = verify_document(payload, kind, self._fleet, self._authority_pem)
        if self.is_revoked(signature.serial):
            raise ManifestSignatureError("operator revoked", signature.operator)
        if self.is_superseded(signature):
            raise ManifestSignatureError("replaced key", signature.operator)
        return signature

    def signature_of(self, topic: str, payload: bytes) -> ManifestSignature:
        """Verify a signature like `verify`, but also accept that of a revoked operator.

        Raises:
            ManifestSignatureError: No operator of the fleet signed it.
        """
        result = self._check(topic, payload)
        if isinstance(result, ManifestSignatureError):
            # Raise a copy, since the cached error would collect a traceback each time.
            raise ManifestSignatureError(result.reason, result.detail)
        return result

    def learn_key(self, topic: str, payload: bytes) -> None:
        """Remember the key of a manifest, if it is valid."""
        with suppress(ManifestSignatureError):
            self.verify(topic, payload)

    def newest_keys(self) -> dict[str, tuple[int, bytes, int]]:
        """Return each operator's newest key as (number, key, serial), as `restore_key` takes it."""
        return {
            name: (*newest.keys[-1], newest.serial) for name, newest in self._newest.copy().items()
        }

    def restore_key(self, operator: str, number: int, key: bytes, serial: int) -> None:
        """Remember an operator's newest key from before a restart."""
        newest = self._newest.get(operator)
        is_newer = (
            newest is None
            or self.is_revoked(newest.serial)
            or is_superseded(newest.keys, number, key)
        )
        if is_newer and not self.is_revoked(serial):
            self._newest[operator] = _NewestKey(((number, key),), serial)

    def is_superseded(self, signature: ManifestSignature) -> bool:
        """Return whether the operator has signed anything with a newer key, whether this device uses it or not."""
        newest = self._newest.get(signature.operator)
        return (
            newest is not None
            and not self.is_revoked(newest.serial)
            and is_superseded(signature.keys, *newest.keys[-1])
        )

    def _remember_key(self, signature: ManifestSignature) -> None:
        """Remember an operator's newest key, unless the signature's chain is superseded."""
        is_older = self.is_superseded(signature)
        seen = _NewestKey(signature.keys, signature.serial)
        newest = self._newest.pop(signature.operator, seen)
        store_newest(self._newest, signature.operator, newest if is_older else seen, OPERATORS_MAX)

    def is_revoked(self, serial: int) -> bool:
        """Return whether the certificate with this serial number is revoked."""
        return serial in self._revoked()

    def watch(self, topic: str) -> Counter[str]:
        """Return a counter of the values that `accepts` refuses on a topic from now on, by reason."""
        return self._refused.setdefault(topic, Counter())

    def accepts(self, topic: str, payload: bytes, rank: int) -> bool:
        """Return whether a retained value on a topic of class `model` is valid at this rank."""
        try:
            return self.verify(topic, payload).head.counter == rank
        except ManifestSignatureError as error:
            if topic in self._refused:
                self._refused[topic][error.reason] += 1
            return False

    def is_withdrawn(self, topic: str, payload: bytes, rank: int) -> bool:
        """Return whether `accepts` refuses a value only because its operator has been revoked."""
        result = self._check(topic, payload)
        return (
            isinstance(result, ManifestSignature)
            and result.head.counter == rank
            and self.is_revoked(result.serial)
        )

    def _check(self, topic: str, payload: bytes) -> ManifestSignature | ManifestSignatureError:
        """Verify a manifest, or return the cached result. Revocations are not checked."""
        key = (topic, sha256(payload).digest())
        result = self._results.get(key)
        if result is None:
            try:
                result = verify_manifest(payload, topic, self._fleet, self._authority_pem)
            except ManifestSignatureError as error:
                result = error
            if len(self._results) >= RESULTS_MAX:
                self._results.clear()
            self._results[key] = result
        return result
