"""Canary rollout: decides when a device may try a new version. Canaries go first, then all other devices.

Each device decides independently, from the set of live devices and the status that each publishes for this manifest on
`model-status/`. The first matching row applies:

    situation                                                this device
    the manifest asks for no canaries                        proceeds
    the version failed on a device, which does not run it    holds; names the device and the reason
    less than SETTLE_NS has passed                           waits: others may not have received the manifest
    at least as many devices are healthy as are canaries     proceeds
    FALLEN_MAX devices went silent in their health window    holds; names them
    this device is a canary                                  proceeds
    a round is over and its canaries are not healthy         excludes them and selects others
    otherwise                                                waits; names the canaries

The candidates are the live devices that have published a status for the manifest, and the devices that died during
their health window; the latter remain canaries until the round ends. The canaries are a fraction of the candidates,
rounded up: first the devices that already run the version, then others in the order of a hash of manifest, round and
device. Devices with the same view select the same canaries. If their views differ, a few more devices may go first.

A false status can hold a version back, or release a version that harmed the canaries. A canary that died or stays
silent costs one round. Each round excludes at least one such device, so the wait ends, unless the version is held: then
an operator must publish a newer one.

A canary without inferences, or whose agent does not run, proves nothing, so it does not count as healthy. A round does
not end while this device's running version makes no inferences either: when a plant stands still at night, another
canary would prove just as little.

A canary whose results were all withheld releases only devices that publish none either, as in a stopped swarm. For a
robot that drives, it is no candidate.
"""

from __future__ import annotations

import math
from hashlib import sha256
from typing import TYPE_CHECKING, Final, Literal, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

    from flockmq_agent.models.rollout.input_fit import ResultCounts

SETTLE_NS: Final = 4_000_000_000
"""Time from accepting a manifest to the first selection. A manifest and the replies cross a mesh in well under a
second; the next heartbeat of a device may take three more. The value is an estimate, not measured."""
ROUND_NS: Final = 60_000_000_000
"""Length of a round beyond the health window: time to fetch 4 MB at 100 kB/s and to try the version. The value is an
estimate, not measured."""
FALLEN_MAX: Final = 3
"""Number of devices that must die during their health window before the version is blamed. Two deaths may be power
cuts. The value is an estimate, not measured."""
NAMED_MAX: Final = 3
"""Maximum number of devices named in a reason."""
ROUNDING: Final = 1e-9
"""Tolerance when rounding up: a tenth of thirty is three, but slightly more in floating point."""
BAD: Final = frozenset({"failed", "rolled-back"})
RUNNING: Final = frozenset({"watched", "active"})
"""States in which a version is in use."""
NOT_PROVEN: Final = "not proven"
"""Begins the reason of a device that stays `watched`, because an agent that reads the model does not run."""
UNTRIED: Final = "its results are withheld, so no agent has tried it; the health window is repeated after the `go`"
"""The reason of a device that is `active`, although it may still roll the version back."""


class PeerStatus(NamedTuple):
    """A device's published status for the manifest."""

    state: str
    """A state of `ModelStatus`."""
    reason: str = ""


class Clearance(NamedTuple):
    """Whether this device may try the version."""

    state: Literal["go", "waiting", "held"]
    reason: str = ""


GO: Final = Clearance("go")


class CanarySelection:
    """Selects the canaries for one manifest, as seen by one device.

    Args:
        manifest: The manifest's digest.
        fraction: Fraction of the devices that go first; 0 means all at once.
        window_s: Length of the health window.
        device: This device.
        now_ns: Monotonic time at which the manifest was accepted.
    """

    def __init__(
        self, manifest: str, fraction: float, window_s: float, device: str, now_ns: int
    ) -> None:
        self._manifest = manifest
        self._fraction = fraction
        self._device = device
        self._settled_ns = now_ns + SETTLE_NS
        self._lasts_ns = round(window_s * 1e9) + ROUND_NS
        self._ends_ns = self._settled_ns
        self._inferences: int | None = None
        """How many inferences this device's running version had made when the round began."""
        self._results: ResultCounts | None = None
        self._is_publishing = False
        """Whether this device's last results were published, and not withheld."""
        self._excluded: set[str] = set()
        """Canaries of earlier rounds that did not become healthy in time."""
        self.round = 0
        """Number of the current round; 0 before the first selection."""
        self._failed: dict[str, str] = {}
        """Devices where the version failed, with the reason. A device stays listed until it runs the version, because
        after a restart it publishes another state, and it may only have lacked a setting."""

    @property
    def has_failed(self) -> bool:
        """Whether the version failed on a device."""
        return bool(self._failed)

    def note_results(self, results: ResultCounts) -> None:
        """Note how many results this device's model has given so far."""
        before, self._results = self._results, results
        if before is not None and results != before:
            self._is_publishing = results.published > before.published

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
        if not self._fraction:
            return GO
        if self._is_publishing:
            statuses = {name: its for name, its in statuses.items() if its.reason != UNTRIED}
        healthy = {name for name in alive if name in statuses and statuses[name].state == "active"}
        bad = {name: status.reason for name, status in statuses.items() if status.state in BAD}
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
                self._excluded |= set(self._canaries(alive, statuses)) - healthy
            self.round += 1
            self._inferences = inferences
            self._ends_ns = now_ns + self._lasts_ns
        canaries = self._canaries(alive, statuses)
        if len(healthy) >= len(canaries):
            return GO
        silent = sorted(name for name in _watching(statuses) if name not in alive)
        if len(silent) >= FALLEN_MAX:
            return Clearance(
                "held", f"{_names(silent)} were lost while they were trying this version"
            )
        if self._device in canaries:
            return GO
        awaited = [name for name in canaries if name not in healthy]
        return Clearance("waiting", f"for canaries: {_names(awaited)}, round {self.round}")

    def _canaries(self, alive: Collection[str], statuses: Mapping[str, PeerStatus]) -> list[str]:
        """Return the canaries of this round."""
        candidates = {name for name in alive if name in statuses}.union(_watching(statuses))
        candidates -= self._excluded
        candidates -= {name for name in candidates if statuses[name].state == "refused"}
        candidates.add(self._device)
        count = math.ceil(self._fraction * len(candidates) - ROUNDING)

        def priority(name: str) -> tuple[bool, bytes]:
            trying = name in statuses and statuses[name].state in RUNNING
            drawn = f"{self._manifest} {self.round} {name}"
            return not trying, sha256(drawn.encode()).digest()

        return sorted(candidates, key=priority)[: max(count, 1)]


def _watching(statuses: Mapping[str, PeerStatus]) -> list[str]:
    return [name for name, status in statuses.items() if status.state == "watched"]


def _names(names: list[str]) -> str:
    more = f" and {len(names) - NAMED_MAX} more" if len(names) > NAMED_MAX else ""
    return ", ".join(names[:NAMED_MAX]) + more
