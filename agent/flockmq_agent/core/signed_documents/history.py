"""Stores what a device must remember about manifests: counters, keys, and which versions failed.

Counters and keys never go back, even after a restart. Those that a since revoked operator set are ignored, so that a
stolen key cannot block a model by using the highest counter. Settings have such a history, too.

A version that failed is not tried again for the same manifest. The same holds for one under which the device restarted
again and again: each boot that tries a version is counted before the trial begins.

The file is always replaced as a whole. If it is unreadable, it is renamed, and the device starts without history, like
one with a new disk.

Source: TUF, whose clients must remember the last trusted version (a client that forgot it was CVE-2022-29173).
"""

from __future__ import annotations

import threading
from hashlib import sha256
from typing import TYPE_CHECKING, Annotated, Final, Literal

import msgspec
from msgspec import Meta
from msgspec.structs import asdict, replace

from flockmq_broker.base.errors import SecretUnusable
from flockmq_broker.base.files.state_file import StateFile
from flockmq_broker.security.signing.model_envelope import manifest_in, read_envelope

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from pathlib import Path

__all__ = [
    "FailedManifest",
    "Floor",
    "KeySeen",
    "ManifestHistory",
    "PastVersion",
    "TriedVersion",
    "did_not_know",
]

OPERATORS_MAX: Final = 64
"""Operators whose counters are remembered. Only the fleet's authority can certify more. Guess."""
BAD_MAX: Final = 16
"""Failed manifests remembered for each model. Only the one on the topic can return, and its counter never decreases.
The others are for operators who publish at the same time. Guess."""


PAST_MAX: Final = 32
"""Versions of a model or setting that are remembered, for people who want to know who changed what. Guess."""


class KeySeen(msgspec.Struct, frozen=True):
    """The newest key seen from an operator."""

    number: int
    key: bytes
    serial: int
    """Serial number of the certificate for this key."""


class Floor(msgspec.Struct, frozen=True):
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
    """As published on `model-status/`."""
    reason: str


class PastVersion(msgspec.Struct, frozen=True):
    """A manifest that this device has accepted, or that lost against one of another operator."""

    version: str
    """Of a model; the beginning of a setting's value."""
    counter: int
    operator: str
    """Who signed it; empty if nobody did."""
    made_ms: int
    """When it was signed."""
    sha256: str
    replaces: str = ""
    """Digest of the manifest that its operator replaced."""

    @property
    def order(self) -> tuple[int, str]:
        """Of two manifests, the one for which this is greater counts."""
        return self.counter, self.sha256


class TriedVersion(PastVersion, frozen=True):
    """The same, with what became of it on this device."""

    state: Literal["", "failed", "rolled-back"] = ""
    """Empty: it did not fail, or nobody remembers."""


def did_not_know(version: PastVersion, before: PastVersion) -> bool:
    """Return whether the operator of a manifest certainly did not know the one before, as in a split network.

    Counters may also have a gap because this device was off.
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
    keys: Annotated[dict[str, KeySeen], Meta(max_length=OPERATORS_MAX)] = {}
    """By operator."""
    floors: dict[str, dict[str, Floor]] = {}
    """By model, then by operator."""
    taken: dict[str, bytes] = {}
    """By model: the last accepted manifest, as published."""
    earlier: dict[str, dict[str, bytes]] = {}
    """By model, then by operator: the same of those whose manifest another one has replaced, who may be revoked."""
    good: dict[str, bytes] = {}
    """By model: the last manifest whose version proved itself, as published."""
    bad: dict[str, Annotated[list[FailedManifest], Meta(max_length=BAD_MAX)]] = {}
    """By model, newest last."""
    begun: dict[str, StartedTrial] = {}
    """By model."""
    past: dict[str, Annotated[list[PastVersion], Meta(max_length=PAST_MAX)]] = {}
    """By model, newest last."""


class ManifestHistory:
    """The manifest history of one device.

    Args:
        path: Its file.
        is_revoked: Tells whether the certificate with a serial number is revoked.
    """

    def __init__(self, path: Path, is_revoked: Callable[[int], bool]) -> None:
        self._file = StateFile(path, "the device forgets which models it has run and refused")
        self._is_revoked = is_revoked
        self._history = self._stored = self._read()
        self._lock = threading.Lock()
        self.on_rival: Callable[[str, bytes], None] = lambda _, __: None
        """Is called in the thread of `store_accepted` with a name, and the manifest that its new one did not know."""

    @property
    def keys(self) -> Mapping[str, KeySeen]:
        """The newest key of each operator when a manifest was last stored."""
        return self._history.keys

    def floor(self, model: str) -> Floor | None:
        """Return a model's highest counter, or None. If two manifests share it, return the greater digest."""
        floors = self._history.floors.get(model, {}).values()
        counting = (floor for floor in floors if not self._is_revoked(floor.serial))
        return max(counting, key=lambda floor: (floor.counter, floor.sha256), default=None)

    def of_revoked(self) -> dict[str, PastVersion]:
        """Return the last version of each model whose operator is revoked."""
        return {
            model: past[-1]
            for model, past in self._history.past.items()
            if past
            and (floor := self._history.floors.get(model, {}).get(past[-1].operator))
            and self._is_revoked(floor.serial)
        }

    def taken(self, model: str) -> tuple[bytes, ...]:
        """Return the stored manifests of a model, as published: each operator's last one, and the last good one."""
        history = self._history
        earlier = history.earlier.get(model, {}).values()
        held = (history.taken.get(model), history.good.get(model), *earlier)
        return tuple(payload for payload in held if payload is not None)

    def past(self) -> dict[str, list[PastVersion]]:
        """Return the last versions of each model that this device has accepted, newest last."""
        return self._history.past

    def tried(self) -> dict[str, list[TriedVersion]]:
        """Return the same, with the versions that failed on this device."""
        found: dict[str, list[TriedVersion]] = {}
        for model, versions in self.past().items():
            for each in versions:
                bad = self.failure(model, each.sha256)
                tried = TriedVersion(**asdict(each), state=bad.state if bad is not None else "")
                found.setdefault(model, []).append(tried)
        return found

    def store_accepted(
        self,
        model: str,
        floor: Floor,
        keys: Mapping[str, KeySeen],
        payload: bytes,
        version: PastVersion,
        *,
        counts_at_once: bool = False,
    ) -> None:
        """Store an accepted manifest, and the newest keys of all operators. Older ones are refused from now on.

        Raises:
            SecretUnusable: It cannot be stored. With `counts_at_once`, it is remembered until a restart.
        """
        with self._lock:
            old = self._history
            floors = dict(old.floors.get(model, {}))
            earlier = dict(old.earlier.get(model, {}))
            if before := old.taken.get(model):
                digest = sha256(manifest_in(read_envelope(before))).hexdigest()
                earlier |= {who: before for who, each in floors.items() if each.sha256 == digest}
            floors.pop(version.operator, None)
            floors = dict([*floors.items(), (version.operator, floor)][-OPERATORS_MAX:])
            past = known = old.past.get(model, [])
            if all(each.sha256 != version.sha256 for each in known):
                past = _latest([*known, version], floors)
            others = floors.keys() - {version.operator}
            earlier = {who: each for who, each in earlier.items() if who in others}
            new = replace(
                old,
                keys=dict([*keys.items()][-OPERATORS_MAX:]),
                floors={**old.floors, model: floors},
                taken={**old.taken, model: payload},
                earlier={**old.earlier, model: earlier},
                past={**old.past, model: past},
            )
            if counts_at_once:
                self._history = new
            self._keep(new)
        if past is not known and known and did_not_know(version, known[-1]):
            self.on_rival(model, old.taken.get(model, b""))

    def store_outdone(self, model: str, version: PastVersion) -> bool:
        """Store a manifest that lost against one of another operator, before that one. Return False if it was known.

        Raises:
            SecretUnusable: It cannot be stored.
        """
        with self._lock:
            old = self._history
            known = old.past.get(model, [])
            if any(each.sha256 == version.sha256 for each in known):
                return False
            earlier = [each for each in known if each.order < version.order]
            past = [*earlier, version, *(each for each in known if each not in earlier)]
            self._keep(
                replace(old, past={**old.past, model: _latest(past, old.floors.get(model, {}))})
            )
            return True

    def good(self, model: str) -> bytes | None:
        """Return the last manifest of a model whose version proved itself, or None."""
        return self._history.good.get(model)

    def store_good(self, model: str, payload: bytes, sha256: str) -> None:
        """Store the manifest of a version that proved itself. Earlier crashes no longer count against it.

        Raises:
            SecretUnusable: It cannot be stored.
        """
        with self._lock:
            old = self._history
            begun = {
                name: trial
                for name, trial in old.begun.items()
                if (name, trial.sha256) != (model, sha256)
            }
            self._keep(replace(old, good={**old.good, model: payload}, begun=begun))

    def failure(self, model: str, sha256: str) -> FailedManifest | None:
        """Return how a manifest failed, or None if it did not."""
        known = self._history.bad.get(model, [])
        return next((bad for bad in known if bad.sha256 == sha256), None)

    def store_failed(self, model: str, bad: FailedManifest) -> None:
        """Store that a manifest failed, so that it is not tried again.

        Raises:
            SecretUnusable: It cannot be stored; it is remembered until a restart.
        """
        with self._lock:
            old = self._history
            others = [each for each in old.bad.get(model, []) if each.sha256 != bad.sha256]
            changed = replace(old, bad={**old.bad, model: [*others, bad][-BAD_MAX:]})
            try:
                self._keep(changed)
            except SecretUnusable:
                self._history = changed
                raise

    def start_trial(self, model: str, sha256: str) -> int:
        """Record that this boot tries a manifest's version. Return the number of earlier boots that did.

        Raises:
            SecretUnusable: It cannot be stored.
        """
        with self._lock:
            old = self._history
            begun = old.begun.get(model)
            boots = begun.boots if begun is not None and begun.sha256 == sha256 else 0
            self._keep(replace(old, begun={**old.begun, model: StartedTrial(sha256, boots + 1)}))
            return boots

    def cancel_trial(self, model: str, sha256: str) -> None:
        """Take back `start_trial`: the device stops for another reason, so this boot does not count.

        Raises:
            SecretUnusable: It cannot be stored.
        """
        with self._lock:
            old = self._history
            begun = old.begun.get(model)
            if begun is not None and begun.sha256 == sha256:
                less = StartedTrial(sha256, begun.boots - 1)
                self._keep(replace(old, begun={**old.begun, model: less}))

    def _keep(self, remembered: _History) -> None:
        if remembered != self._stored:
            self._file.write(msgspec.json.encode(remembered))
            self._stored = remembered
        self._history = remembered

    def _read(self) -> _History:
        try:
            return msgspec.json.decode(self._file.path.read_bytes(), type=_History)
        except FileNotFoundError:
            return _History()
        except (OSError, ValueError) as error:
            self._file.keep_damaged(str(error))
            return _History()


def _latest(past: list[PastVersion], floors: Mapping[str, Floor]) -> list[PastVersion]:
    """Return PAST_MAX versions. Each operator's last one stays longest: the next counter must exceed it."""
    last = {floor.sha256 for floor in floors.values()}
    leaving = sorted(past, key=lambda each: each.sha256 in last)[:-PAST_MAX]
    return [each for each in past if each not in leaving]
