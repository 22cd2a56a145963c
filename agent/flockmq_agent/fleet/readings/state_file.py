"""Persists a device's own newest readings, in `readings.bin` in the state folder.

Without this file, a door that opened while its device had no link would be closed for all after that device's restart.
A sensor that keeps changing without becoming quiet is a stream. It is left out until it is quiet again, so poses cause
no further writes, and no start restores a reading that is known to be outdated. If a write fails, the next start
restores the last successful one.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq_agent.contract.limits import STATE_AGE_MAX_MS
from flockmq_agent.contract.payloads.problem import NOTE
from flockmq_agent.core.downtime import Downtime, SavedClock
from flockmq_agent.core.problems.disagreement import some_of
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.fleet.readings.replica import Reading, Versions, quiet_before
from flockmq_broker.api.runtime import StoredValue, TokenBucket

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from flockmq_agent.core.parts.local_device import LocalDevice
    from flockmq_agent.fleet.readings.replica import ReadingsReplica

FILE: Final = "readings.bin"
STORED_BYTES_MAX: Final = 4_096
"""Larger readings, such as windows of samples, are not stored: they would use up the write rate of all others."""
BYTES_PER_S: Final = 1_000
"""Write rate limit, which spares SD cards: at most 86 MB a day."""
BURST_BYTES: Final = 256 * 1024
"""What may be written without delay after a calm time: 64 changes of a small file. An estimate."""
BLOCK_BYTES: Final = 4_096
"""The least that a write costs."""
CHANGES_STORED_MAX: Final = 4
"""The changes in a row that are stored before a sensor counts as a stream: a door that opens and closes twice."""
UNCERTAIN_AGE_MS: Final = 3 * STATE_AGE_MAX_MS
"""The least age at which readings are restored by a clock that may lag: well above what models accept by default."""
HELD_BACK_NOTE_S: Final = UNCERTAIN_AGE_MS / 1000 + 10
"""How long readings wait before the status names them. A board that has a neighbour has restored them by then."""


class _Batch(msgspec.Struct):
    """Readings whose ages were taken at the same moment."""

    at_ms: int
    """When the ages were taken, by the hybrid clock."""
    readings: list[Reading]
    clock: SavedClock = SavedClock()


class _File(_Batch):
    waiting: list[_Batch] = []
    """The readings that were not restored yet, as they were found. A clock that may lag cannot update their ages."""
    site: str = ""
    """The site at which the readings were made; empty up to release 0.10.0."""


class ReadingsFile:
    """Restores and saves the readings of one device.

    Args:
        folder: The device's state folder.
        local_device: This device.
        replica: The device's readings.
    """

    def __init__(self, folder: Path, local_device: LocalDevice, replica: ReadingsReplica) -> None:
        consequence = "the device recovers only those of its readings that other devices still have"
        self._file = StoredValue(folder / FILE, _File, _File(0, []), consequence, is_binary=True)
        self._local_device = local_device
        self._replica = replica
        stored = self._file.stored
        if stored.site not in {"", local_device.site}:
            stored = _File(0, [])
        self._downtime = Downtime(stored.at_ms, stored.clock, local_device.node.ran_until_ms)
        self._earlier = [(batch, Downtime(batch.at_ms, batch.clock)) for batch in stored.waiting]
        """The readings of earlier starts, with the ages that they were saved with, and the time since then."""
        # Files up to release 0.15.0 have the waiting readings in `readings` too.
        waiting = _versions(*stored.waiting)
        others = [
            reading for reading in stored.readings if waiting.get(reading.name) != reading.version
        ]
        self._earlier.append((_Batch(stored.at_ms, others, stored.clock), self._downtime))
        self._is_restored = False
        self._budget = TokenBucket(BURST_BYTES, BYTES_PER_S)
        self._recent: Versions = {}
        """The readings that were not quiet at the last check."""
        self._changes: dict[str, int] = {}
        """For each of them: how many checks have found it changed since it was last quiet."""
        self._saved: Versions = {}

    def restore(self) -> None:
        """Put the stored readings into the world, as soon as their age can be known. Call every second.

        If a step back of the clock shows that the power cut was shorter, they get their true age.
        """
        node = self._local_device.node
        if not (self._is_restored or self._may_restore()):
            return
        changes = [downtime.settle(self._local_device.now_ms()) for _, downtime in self._earlier]
        if any(changes):
            versions = self._replica.versions(node.device)
            for reading in self._aged():
                if reading.device != node.device or reading.version[0] >= node.incarnation:
                    continue
                if not self._is_restored:
                    self._replica.merge_own(reading, time.monotonic_ns())
                elif versions.get(reading.name) == reading.version:
                    self._replica.discard(node.device, {reading.name: reading.version})
                    self._replica.merge(reading, time.monotonic_ns())
        self._is_restored = True

    def problems(self) -> Iterator[ProblemFinding]:
        """Yield a note while stored readings wait for the time, and their sensors have published nothing since."""
        if names := _versions(*self._waiting()):
            yield ProblemFinding(
                "readings",
                f"stored readings are held back: {some_of(names)}",
                "their age is unknown, since neither a real-time clock nor a time server has given this machine the "
                "time since its boot",
                "provide a time server or an RTC battery, or make these sensors publish again",
                NOTE,
                after_s=HELD_BACK_NOTE_S,
            )

    async def save_changes(self) -> None:
        """Save the readings outside streams if they have changed and the write rate allows it. Call every second."""
        versions = self._replica.versions(self._local_device.device)
        before = quiet_before(self._local_device.node.incarnation, self._local_device.now_ms())
        recent = {name: version for name, version in versions.items() if version >= before}
        self._changes = {
            name: self._changes.get(name, 0) + (self._recent.get(name) != version)
            for name, version in recent.items()
        }
        self._recent = recent
        self._budget.refill(time.monotonic())
        if self._budget.tokens >= 0:
            streams = {name for name, count in self._changes.items() if count > CHANGES_STORED_MAX}
            await self._save({name: versions[name] for name in versions if name not in streams})

    async def save_all(self) -> None:
        """Save all readings, since the device stops."""
        self.restore()  # the clock may just have stepped back
        await self._save(self._replica.versions(self._local_device.device))

    def _may_restore(self) -> bool:
        """Return whether the clock is reliable enough to restore readings without making old ones look recent.

        A clock without a battery omits the time of a power cut until it is set, or has a neighbour to follow. That
        neighbour may have had the same power cut, so the ages are then only lower bounds.
        """
        node = self._local_device.node
        return not node.clock_state.may_lag or (
            bool(node.replication.progress().neighbours)
            and all(reading.age_ms >= UNCERTAIN_AGE_MS for reading in self._aged())
        )

    async def _save(self, versions: Versions) -> None:
        stored, now_ms = self._file.stored, self._local_device.now_ms()
        has_stepped = self._downtime.has_stepped(stored.at_ms, stored.clock, now_ms)
        if versions == self._saved and not has_stepped:
            return
        device, now_ns = self._local_device.device, time.monotonic_ns()
        copies = (self._replica.copy(device, name, now_ns) for name in versions)
        readings = [reading for reading in copies if len(reading.payload) <= STORED_BYTES_MAX]
        batches = self._waiting()
        state = _File(
            now_ms, readings, self._downtime.to_save(now_ms), batches, self._local_device.site
        )
        if has_stepped or _versions(state, *batches) != _versions(stored, *stored.waiting):
            self._budget.spend(max(BLOCK_BYTES, len(msgspec.msgpack.encode(state))))
            if not await self._file.save(state):
                return
        self._saved = versions

    def _waiting(self) -> list[_Batch]:
        """Return the readings of earlier starts that are neither restored nor replaced."""
        if self._is_restored or self._replica.is_full(self._local_device.device):
            return []
        versions, waiting = self._replica.versions(self._local_device.device), []
        for batch, _ in self._earlier:
            left = [
                reading
                for reading in batch.readings
                if reading.version > versions.get(reading.name, (-1, 0))
            ]
            if left:
                waiting.append(_Batch(batch.at_ms, left, batch.clock))
        return waiting

    def _aged(self) -> list[Reading]:
        """Return the readings of earlier starts with their present age."""
        now_ms = self._local_device.now_ms()
        return [
            msgspec.structs.replace(reading, age_ms=downtime.age_ms(reading.age_ms, now_ms))
            for batch, downtime in self._earlier
            for reading in batch.readings
        ]


def _versions(*batches: _Batch) -> Versions:
    return {reading.name: reading.version for batch in batches for reading in batch.readings}
