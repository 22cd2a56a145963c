"""Decides when a device may try a new version: canaries first, then all other devices.

Each device decides for itself, from the devices alive and from what each publishes about this manifest on
`model-status/`. The first line that applies counts:

    situation                                               this device
    the manifest asks for no canaries                       goes
    the version failed on a device, which does not run it   holds; names the device and the reason
    less than SETTLE_NS has passed                          waits: others may not have received the manifest
    as many devices are healthy on it as there are canaries goes
    FALLEN_MAX devices went silent while watching it        holds; names them
    it is a canary itself                                   goes
    a round is over and its canaries are not healthy        excludes them and selects others
    otherwise                                               waits; names the canaries

Candidates are the devices alive that have published a status for the manifest, and those that died while watching it;
the latter keep their place until the round ends. Canaries are a share of the candidates, rounded up: those already
running the version, then the first by a hash of manifest, round and device. Devices with the same view select the same
canaries. If their views differ, a few more may go first.

A false report can hold a version back, or release one that harmed the canaries. A canary that died or stays silent
costs one round. Each round excludes at least one such device, so the wait ends, except when a version is held: then an
operator must publish a newer one.

A canary that makes no inferences shows nothing, so it is not healthy. Rounds do not end while this device's running
version makes none either: when a plant stands still at night, another canary would show as little.
"""

from __future__ import annotations

import math
from hashlib import sha256
from typing import TYPE_CHECKING, Final, Literal, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

__all__ = [
    "FALLEN_MAX",
    "ROUND_NS",
    "RUNNING",
    "SETTLE_NS",
    "CanarySelection",
    "Clearance",
    "PeerStatus",
]

SETTLE_NS: Final = 4_000_000_000
"""Time from accepting a manifest to the first selection. A manifest and the replies cross a mesh in well under a
second; the next heartbeat of a device may take three more. Guess."""
ROUND_NS: Final = 60_000_000_000
"""Length of a round beyond the health window: time to fetch 4 MB at 100 kB/s and to try it. Guess."""
FALLEN_MAX: Final = 3
"""Devices that died while watching a version before the version is blamed. Two may be power cuts. Guess."""
NAMED_MAX: Final = 3
"""Maximum number of devices named in a reason."""
ROUNDING: Final = 1e-9
"""A tenth of thirty is three, but slightly more in floating point."""
BAD: Final = frozenset({"failed", "rolled-back"})
RUNNING: Final = frozenset({"watched", "active"})
"""States in which a version is in use."""


class PeerStatus(NamedTuple):
    """What a device published about the manifest."""

    state: str
    """A state of `agent.messages.ModelStatus`."""
    reason: str = ""


class Clearance(NamedTuple):
    """Whether this device may try the version."""

    state: Literal["go", "waiting", "held"]
    reason: str = ""


GO: Final = Clearance("go")


class CanarySelection:
    """Selects the canaries for one manifest, as seen by one device.

    Args:
        manifest: Its digest.
        share: Share of the devices that go first; 0 means all at once.
        window_s: Length of the health window.
        device: This device.
        now_ns: Monotonic time at which the manifest was accepted.
    """

    def __init__(
        self, manifest: str, share: float, window_s: float, device: str, now_ns: int
    ) -> None:
        self._manifest = manifest
        self._share = share
        self._device = device
        self._settled_ns = now_ns + SETTLE_NS
        self._lasts_ns = round(window_s * 1e9) + ROUND_NS
        self._ends_ns = self._settled_ns
        self._inferences: int | None = None
        """How many inferences this device's running version had made when the round began."""
        self._passed_over: set[str] = set()
        """Canaries of earlier rounds that did not become healthy in time."""
        self.round = 0
        """0 before the first selection."""
        self._failed: dict[str, str] = {}
        """Devices where the version failed, with the reason. They stay here until they run it, because a restarted
        device publishes another state, and may only have lacked a setting."""

    @property
    def has_failed(self) -> bool:
        """Whether the version failed on a device."""
        return bool(self._failed)

    def decide(
        self,
        alive: Collection[str],
        statuses: Mapping[str, PeerStatus],
        now_ns: int,
        inferences: int | None = None,
    ) -> Clearance:
        """Decide whether this device may try the version now.

        Args:
            alive: The other devices that are alive.
            statuses: The last status of each other device that is about this manifest.
            now_ns: Monotonic time.
            inferences: How many inferences this device's running version has made; None if none runs.
        """
        if not self._share:
            return GO
        healthy = {name for name in alive if name in statuses and statuses[name].state == "active"}
        bad = {name: each.reason for name, each in statuses.items() if each.state in BAD}
        self._failed = {
            name: why for name, why in (self._failed | bad).items() if name not in healthy
        }
        if self._failed:
            names = sorted(self._failed)
            return Clearance("held", f"failed on {_names(names)}: {self._failed[names[0]]}")
        if now_ns < self._settled_ns:
            return Clearance("waiting", "other devices may not have received the manifest yet")
        if self.round and inferences is not None and inferences == self._inferences:
            self._ends_ns = now_ns + self._lasts_ns
        if now_ns >= self._ends_ns:
            if self.round:
                self._passed_over |= set(self._canaries(alive, statuses)) - healthy
            self.round += 1
            self._inferences = inferences
            self._ends_ns = now_ns + self._lasts_ns
        canaries = self._canaries(alive, statuses)
        if len(healthy) >= len(canaries):
            return GO
        silent = sorted(name for name in _watching(statuses) if name not in alive)
        if len(silent) >= FALLEN_MAX:
            return Clearance("held", f"{_names(silent)} went silent while watching it")
        if self._device in canaries:
            return GO
        awaited = [name for name in canaries if name not in healthy]
        return Clearance("waiting", f"for canaries: {_names(awaited)}, round {self.round}")

    def _canaries(self, alive: Collection[str], statuses: Mapping[str, PeerStatus]) -> list[str]:
        """Return the canaries of this round."""
        taking_part = {name for name in alive if name in statuses}.union(_watching(statuses))
        taking_part -= self._passed_over
        taking_part -= {name for name in taking_part if statuses[name].state == "refused"}
        taking_part.add(self._device)
        count = math.ceil(self._share * len(taking_part) - ROUNDING)

        def place(name: str) -> tuple[bool, bytes]:
            trying = name in statuses and statuses[name].state in RUNNING
            drawn = f"{self._manifest} {self.round} {name}"
            return not trying, sha256(drawn.encode()).digest()

        return sorted(taking_part, key=place)[: max(count, 1)]


def _watching(statuses: Mapping[str, PeerStatus]) -> list[str]:
    return [name for name, each in statuses.items() if each.state == "watched"]


def _names(names: list[str]) -> str:
    more = f" and {len(names) - NAMED_MAX} more" if len(names) > NAMED_MAX else ""
    return ", ".join(names[:NAMED_MAX]) + more
