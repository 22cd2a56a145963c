"""A device's persistent history of signed documents: highest counters, newest keys, and failed versions.

Counters and keys never go back, even across restarts (rollback protection). Counters and keys of a revoked operator are
ignored, so a stolen key cannot block a model by using the highest counter. Settings use the same kind of history;
there, "model" means a setting's key.

A version that failed is not tried again under the same manifest. Neither is a version under which the device restarted
repeatedly: each boot that tries a version is recorded before the trial begins.

Each site counts its documents separately. After a change of site, the entries of the former site are set aside, and
apply again if the device returns there. Operators' keys belong to the whole fleet.

The file is always replaced as a whole. An unreadable file is renamed, and the device starts without history, as with a
new disk.

Source: TUF, whose clients must remember the last trusted version (a client that forgot it was CVE-2022-29173).
"""

from __future__ import annotations

import threading
from copy import deepcopy
from hashlib import sha256
from typing import TYPE_CHECKING, Annotated, Final, Literal

import msgspec
from msgspec import Meta
from msgspec.structs import asdict, replace

from flockmq_agent.core.signed_documents.past_values import PastValues, values_in, within_limit
from flockmq_broker.api.errors import SecretUnusable
from flockmq_broker.api.runtime import StoredValue
from flockmq_broker.api.security import ManifestSignatureError, manifest_in, read_envelope

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping
    from pathlib import Path

OPERATORS_MAX: Final = 64
"""Maximum number of operators whose counters are remembered. Only the fleet's authority can certify more operators. The
value is an estimate, not measured."""
BAD_MAX: Final = 16
"""Maximum number of failed manifests remembered for each model. Only the manifest on the topic can reappear, and its
counter never decreases; the further slots are for operators who publish concurrently. The value is an estimate, not
measured."""


PAST_MAX: Final = 32
"""Number of past versions remembered for each model or setting, as an audit trail of who changed what. The value is an
estimate, not measured."""


class OperatorKey(msgspec.Struct, frozen=True):
    """The newest key seen from an operator."""

    number: int
    key: bytes
    serial: int
    """Serial number of the certificate for this key."""


class HighestCounter(msgspec.Struct, frozen=True):
    """The highest counter seen in an operator's manifests."""

    counter: int
    sha256: str
    """Digest of the manifest with that counter."""
    serial: int
    """Serial number of the operator's certificate."""


class FailedManifest(msgspec.Struct, frozen=True):
    """A manifest whose version failed on this device."""

    sha256: str
    state: Literal["failed", "rolled-back"]
    """The version's state, as published on `model-status/`."""
    reason: str


class PastVersion(msgspec.Struct, frozen=True):
    """A history entry: a document that this device accepted, or that lost a conflict between operators."""

    version: str
    """The model's version name, or the beginning of the setting's value."""
    counter: int
    operator: str
    """The signing operator; empty if the document is unsigned."""
    made_ms: int
    """Time of signing, in milliseconds since 1970."""
    sha256: str
    replaces: str = ""
    """Digest of the document that the operator meant to replace."""
    file: str | msgspec.UnsetType = msgspec.UNSET
    """Digest of a model's first file; unset for other documents, and in the entries of releases up to 0.11.0."""

    @property
    def is_shortened(self) -> bool:
        """Whether `version` has only the beginning of a setting's value."""
        return self.version.endswith("…")

    @property
    def order(self) -> tuple[int, str]:
        """The sort key for conflicts: the document with the greater key wins."""
        return self.counter, self.sha256


class TriedVersion(PastVersion, frozen=True):
    """A history entry, with the version's outcome on this device."""

    state: Literal["", "failed", "rolled-back"] = ""
    """Empty if the version did not fail, or its failure is no longer remembered."""


def is_concurrent_with(version: PastVersion, before: PastVersion) -> bool:
    """Return whether `version` was certainly signed without knowledge of `before`, as in a split network.

    A gap between the counters is no proof, because this device may have been off.
    """
    if version.counter == before.counter:
        return True
    if not version.replaces or version.replaces == before.sha256:
        return False
    return version.counter == before.counter + 1 or version.replaces == before.replaces


class StartedTrial(msgspec.Struct, frozen=True):
    """A manifest whose version is being tried."""

    sha256: str
    boots: int
    """Number of boots that tried it."""


class _History(msgspec.Struct):
    keys: Annotated[dict[str, OperatorKey], Meta(max_length=OPERATORS_MAX)] = {}
    """The newest key of each operator."""
    floors: dict[str, dict[str, HighestCounter]] = {}
    """The highest counter, by model and then by operator. The field keeps its stored name."""
    taken: dict[str, bytes] = {}
    """By model: the last accepted manifest, as published."""
    earlier: dict[str, dict[str, bytes]] = {}
    """By model, then by operator: that operator's last accepted manifest, if another operator has replaced it. It is
    needed again if the other operator is revoked."""
    good: dict[str, bytes] = {}
    """By model: the last manifest whose version proved itself, as published."""
    bad: dict[str, Annotated[list[FailedManifest], Meta(max_length=BAD_MAX)]] = {}
    """By model: the failed manifests, newest last."""
    begun: dict[str, StartedTrial] = {}
    """By model: the trial that was started last."""
    past: dict[str, Annotated[list[PastVersion], Meta(max_length=PAST_MAX)]] = {}
    """By model: the past versions, newest last."""
    values: PastValues = {}
    """The whole values of the replaced settings that `past` shortens."""
    other_sites: dict[str, _History] = {}
    """By site: the entries from the time when the device belonged to that site."""


_BY_MODEL: Final = ("floors", "taken", "earlier", "good", "bad", "begun", "past", "values")
"""The fields of `_History` that have an entry for each model."""


class _Sited(msgspec.Struct):
    site: str


class ManifestHistory:
    """The manifest history of one device.

    Args:
        path: The history file.
        is_revoked: Returns whether the certificate with a serial number is revoked.
        site: The device's site. If it is empty, the history is that of the site at which the device ran last.
    """

    def __init__(self, path: Path, is_revoked: Callable[[int], bool], site: str = "") -> None:
        consequence = "the device forgets which models it has run and refused"
        self._file = StoredValue(path, _History, _History(), consequence)
        self._is_revoked = is_revoked
        self._history = _for_site(self._file.stored, site) if site else self._file.stored
        self._lock = threading.Lock()
        self.on_conflict: Callable[[str, bytes], None] = lambda _, __: None
        """Called when an accepted manifest replaces one that it does not name, with the model's name and the
        replaced manifest. Runs in the thread that called `store_accepted`."""

    @property
    def keys(self) -> Mapping[str, OperatorKey]:
        """The newest key of each operator when a manifest was last stored."""
        return self._history.keys

    def highest_counter(self, model: str) -> HighestCounter | None:
        """Return a model's highest counter, or None. If two manifests share it, return the greater digest."""
        counters = self._history.floors.get(model, {}).values()
        valid = (highest for highest in counters if not self._is_revoked(highest.serial))
        return max(valid, key=lambda highest: (highest.counter, highest.sha256), default=None)

    def of_revoked(self) -> dict[str, PastVersion]:
        """Return, by model, each latest version whose operator is revoked."""
        return {
            model: past[-1]
            for model, past in self._history.past.items()
            if past
            and (highest := self._history.floors.get(model, {}).get(past[-1].operator))
            and self._is_revoked(highest.serial)
        }

    def taken(self, model: str) -> tuple[bytes, ...]:
        """Return the stored manifests of a model, as published: each operator's last one, and the last good one."""
        history = self._history
        earlier = history.earlier.get(model, {}).values()
        payloads = (history.taken.get(model), history.good.get(model), *earlier)
        return tuple(payload for payload in payloads if payload is not None)

    def past(self) -> dict[str, list[PastVersion]]:
        """Return the last versions of each model that this device has accepted, newest last."""
        return self._history.past

    def values(self, key: str) -> dict[str, str]:
        """Return, by digest, the whole values that are still known of a setting's shortened versions."""
        return _whole_values(self._history, key, self.past().get(key, []), self.taken(key))

    def tried(self) -> dict[str, list[TriedVersion]]:
        """Return the versions of `past`, each with its failure state on this device."""
        by_model: dict[str, list[TriedVersion]] = {}
        for model, versions in self.past().items():
            for version in versions:
                bad = self.failure(model, version.sha256)
                tried = TriedVersion(**asdict(version), state=bad.state if bad is not None else "")
                by_model.setdefault(model, []).append(tried)
        return by_model

    def store_accepted(
        self,
        model: str,
        highest: HighestCounter,
        keys: Mapping[str, OperatorKey],
        payload: bytes,
        version: PastVersion,
        *,
        counts_at_once: bool = False,
    ) -> None:
        """Store an accepted manifest and the newest keys of all operators. Older ones are refused from now on.

        Raises:
            SecretUnusable: The history cannot be written. With `counts_at_once`, the manifest is still remembered until
                a restart.
        """
        with self._lock:
            old = self._history
            counters = dict(old.floors.get(model, {}))
            earlier = dict(old.earlier.get(model, {}))
            if before := old.taken.get(model):
                digest = sha256(manifest_in(read_envelope(before))).hexdigest()
                earlier |= {
                    operator_name: before
                    for operator_name, highest in counters.items()
                    if highest.sha256 == digest
                }
            counters.pop(version.operator, None)
            counters = dict([*counters.items(), (version.operator, highest)][-OPERATORS_MAX:])
            past = stored_past = old.past.get(model, [])
            if all(other.sha256 != version.sha256 for other in stored_past):
                past = _latest([*stored_past, version], counters)
            others = counters.keys() - {version.operator}
            earlier = {
                operator_name: highest
                for operator_name, highest in earlier.items()
                if operator_name in others
            }
            new = replace(
                old,
                keys=dict([*keys.items()][-OPERATORS_MAX:]),
                floors={**old.floors, model: counters},
                taken={**old.taken, model: payload},
                earlier={**old.earlier, model: earlier},
                past={**old.past, model: past},
                values=_with_value(old, model, past, before or b""),
            )
            if counts_at_once:
                self._history = new
            self._commit(new)
        if past is not stored_past and stored_past and version.replaces != stored_past[-1].sha256:
            self.on_conflict(model, old.taken.get(model, b""))

    def store_superseded(self, model: str, version: PastVersion, payload: bytes = b"") -> bool:
        """Insert a manifest that lost a conflict into the history, before the winner. Return False if known.

        Raises:
            SecretUnusable: The history cannot be written.
        """
        with self._lock:
            old = self._history
            stored_past = old.past.get(model, [])
            if any(other.sha256 == version.sha256 for other in stored_past):
                return False
            earlier = [other for other in stored_past if other.order < version.order]
            past = [*earlier, version, *(other for other in stored_past if other not in earlier)]
            past = _latest(past, old.floors.get(model, {}))
            values = _with_value(old, model, past, payload)
            self._commit(replace(old, past={**old.past, model: past}, values=values))
            return True

    def good(self, model: str) -> bytes | None:
        """Return the last manifest of a model whose version proved itself, or None."""
        return self._history.good.get(model)

    def store_good(self, model: str, payload: bytes, sha256: str) -> None:
        """Store the manifest of a version that proved itself. Earlier crashes no longer count against it.

        Raises:
            SecretUnusable: The history cannot be written.
        """
        with self._lock:
            old = self._history
            begun = {
                name: trial
                for name, trial in old.begun.items()
                if (name, trial.sha256) != (model, sha256)
            }
            self._commit(replace(old, good={**old.good, model: payload}, begun=begun))

    def failure(self, model: str, sha256: str) -> FailedManifest | None:
        """Return how a manifest failed, or None if it did not."""
        failures = self._history.bad.get(model, [])
        return next((bad for bad in failures if bad.sha256 == sha256), None)

    def store_failed(self, model: str, bad: FailedManifest) -> None:
        """Record that a manifest failed, so that it is not tried again.

        Raises:
            SecretUnusable: The history cannot be written; the failure is remembered until a restart.
        """
        with self._lock:
            old = self._history
            others = [failure for failure in old.bad.get(model, []) if failure.sha256 != bad.sha256]
            changed = replace(old, bad={**old.bad, model: [*others, bad][-BAD_MAX:]})
            try:
                self._commit(changed)
            except SecretUnusable:
                self._history = changed
                raise

    def start_trial(self, model: str, sha256: str) -> int:
        """Record that this boot tries a manifest's version. Return the number of earlier boots that did.

        Raises:
            SecretUnusable: The history cannot be written.
        """
        with self._lock:
            old = self._history
            begun = old.begun.get(model)
            boots = begun.boots if begun is not None and begun.sha256 == sha256 else 0
            self._commit(replace(old, begun={**old.begun, model: StartedTrial(sha256, boots + 1)}))
            return boots

    def cancel_trial(self, model: str, sha256: str) -> None:
        """Undo `start_trial`: the device stops for another reason, so this boot does not count as a crash.

        Raises:
            SecretUnusable: The history cannot be written.
        """
        with self._lock:
            old = self._history
            begun = old.begun.get(model)
            if begun is not None and begun.sha256 == sha256:
                less = StartedTrial(sha256, begun.boots - 1)
                self._commit(replace(old, begun={**old.begun, model: less}))

    def _commit(self, remembered: _History) -> None:
        self._file.value = remembered
        self._file.write()
        self._history = remembered


def read_stored(path: Path, site: str, model: str) -> tuple[bytes | None, bytes | None]:
    """Return a model's last proven manifest and its last accepted one, each as published, or None.

    Unlike `ManifestHistory`, this leaves an unreadable file alone, so that a command can call it beside the device.
    """
    try:
        history = _for_site(msgspec.json.decode(path.read_bytes(), type=_History), site)
    except (OSError, ValueError, RecursionError):
        return None, None
    return history.good.get(model), history.taken.get(model)


def _for_site(stored: _History, site: str) -> _History:
    """Sort a stored history by site, and return that of one site, with the rest in `other_sites`.

    An entry belongs to the site that its document names, since releases up to 0.10.0 kept all sites in one history.
    """
    by_site = deepcopy(stored.other_sites)
    sites = {model: _site_of(payload) for model, payload in (stored.good | stored.taken).items()}
    for field in _BY_MODEL:
        for model, entry in getattr(stored, field).items():
            history = by_site.setdefault(sites.get(model) or site, _History())
            getattr(history, field)[model] = entry
    return replace(by_site.pop(site, _History()), keys=stored.keys, other_sites=by_site)


def _site_of(payload: bytes) -> str:
    """Return the site that a published document names; empty if the document is unreadable."""
    try:
        return msgspec.json.decode(manifest_in(read_envelope(payload)), type=_Sited).site
    except (ManifestSignatureError, ValueError, RecursionError):
        return ""


def _whole_values(
    history: _History, key: str, past: list[PastVersion], payloads: Iterable[bytes]
) -> dict[str, str]:
    """Return the stored values of the shortened versions in `past`, and those that the payloads have."""
    digests = {version.sha256 for version in past if version.is_shortened}
    values = history.values.get(key, {}) | (values_in(payloads, digests) if digests else {})
    return {digest: value for digest, value in values.items() if digest in digests}


def _with_value(history: _History, key: str, past: list[PastVersion], payload: bytes) -> PastValues:
    """Return the stored values after a document has become a past version."""
    return within_limit(history.values | {key: _whole_values(history, key, past, [payload])})


def _latest(past: list[PastVersion], counters: Mapping[str, HighestCounter]) -> list[PastVersion]:
    """Trim the history to PAST_MAX versions.

    Each operator's last version is evicted last, because the next counter must exceed it.
    """
    last = {highest.sha256 for highest in counters.values()}
    evicted = sorted(past, key=lambda version: version.sha256 in last)[:-PAST_MAX]
    return [version for version in past if version not in evicted]
