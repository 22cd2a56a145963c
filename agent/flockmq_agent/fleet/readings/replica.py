"""One device's replica of the newest readings in the fleet: their versions, checksums and merge rules.

A reading is *quiet* once its message has expired, after READING_MS, and no newer one has replaced it. A door contact is
quiet most of the time; a robot's pose never is. Only quiet readings need repair, since the next message repairs the
others. So only they are compared and copied. The greater (incarnation, clock) wins, as for live readings.

A repaired reading enters only the world, with its true age. No listener, model or subscriber gets it as a message. This
module does no I/O.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Final, TypeAlias
from zlib import crc32

import msgspec
from msgspec import Meta

from flockmq_agent.contract.limits import AT_MS_MAX, READINGS_PER_DEVICE_MAX
from flockmq_agent.contract.payloads.base import Id, Incarnation
from flockmq_broker.api.node import LOGICAL_BITS
from flockmq_broker.api.topics import READING_MS, Delivered, sensor_topic

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from flockmq_agent.world.reducer import World

Version: TypeAlias = tuple[Incarnation, Annotated[int, Meta(ge=0, le=2**63 - 1)]]
"""The incarnation and the hybrid clock under which a reading was published."""
Versions: TypeAlias = dict[Id, Version]
"""The versions of one device's readings, by name."""

ALL_QUIET: Final = (2**63, 0)
"""A bound above all versions. All readings of an origin that is offline count as quiet."""
CHECKSUM_MODULUS: Final = 2**24 - 3
"""A prime. One difference in 17 million goes unnoticed, and a checksum takes eight digits in every `Resources`."""
AGE_TOLERANCE_MS: Final = 1_000
"""The least difference at which ages show the order of two readings. Smaller steps of a clock go unnoticed."""
_MS: Final = 1_000_000


class Reading(msgspec.Struct, frozen=True, array_like=True):
    """A copy of a reading, as it is sent and stored."""

    device: Id
    name: Id
    version: Version
    payload: bytes
    """Empty if the reading was deleted."""
    age_ms: Annotated[int, Meta(ge=0, le=AT_MS_MAX)]


def quiet_before(incarnation: int, at_ms: int) -> Version:
    """Return the version below which a device's readings are quiet at a time on its own clock."""
    return incarnation, max(0, at_ms - READING_MS) << LOGICAL_BITS


class ReadingsReplica:
    """Compares and merges the readings of a world.

    Args:
        world: The device's world.
        started_ns: When the device started.
    """

    def __init__(self, world: World, started_ns: int) -> None:
        self._world = world
        self._started_ns = started_ns
        self._copied: Versions = {}
        """The versions of this device's readings that came as copies."""

    def topic(self, device: str, name: str) -> str:
        """Return the topic of a reading."""
        return sensor_topic(site=self._world.site, device=device, name=name)

    def listed(self, devices: Iterable[str]) -> set[str]:
        """Return those of the devices that have a status, and so are neither removed nor revoked."""
        return self._world.snapshot().status.keys() & devices

    def versions(self, device: str, before: Version = ALL_QUIET) -> Versions:
        """Return the versions of a device's readings that are below `before`."""
        registers = self._world.readings.registers(device)
        return {
            name: register.version[:2]
            for name, register in registers.items()
            if register.version < before
        }

    def is_full(self, device: str) -> bool:
        """Return whether a further reading of a device would evict one."""
        return len(self._world.readings.registers(device)) >= READINGS_PER_DEVICE_MAX

    def checksum(self, device: str, before: Version = ALL_QUIET) -> int:
        """Return the checksum of `versions`; 0 if there are none."""
        return sum(map(sum, self.versions(device, before).values())) % CHECKSUM_MODULUS

    def checksum_of_absent(self, devices: Iterable[str]) -> int:
        """Return one checksum for several origins. Full tables count as equal, since devices evict independently."""
        terms = (
            crc32(device.encode()) * (1 if self.is_full(device) else self.checksum(device))
            for device in devices
        )
        return sum(terms) % CHECKSUM_MODULUS

    def copy(self, device: str, name: str, now_ns: int) -> Reading:
        """Return a copy of a reading that the world has."""
        register = self._world.readings.registers(device)[name]
        age_ms = (now_ns - self._world.readings.published_ns((device, name))) // _MS
        return Reading(device, name, register.version[:2], register.payload, min(age_ms, AT_MS_MAX))

    def merge(self, reading: Reading, at_ns: int) -> bool:
        """Merge a copy whose age was taken at `at_ns`, and return whether the world now has it or a newer one.

        A copy never evicts a reading.
        """
        device, name = reading.device, reading.name
        if name not in self._world.readings.registers(device) and self.is_full(device):
            return False
        incarnation, clock = reading.version
        topic, payload = self.topic(device, name), reading.payload
        message = Delivered(
            device, incarnation, clock, 0, topic, payload, retained=False, rebuild=True
        )
        self._world.apply(message, at_ns - reading.age_ms * _MS)
        register = self._world.readings.registers(device).get(name)
        return register is not None and register.version[:2] >= reading.version

    def merge_own(self, reading: Reading, now_ns: int) -> None:
        """Merge a copy of one of this device's readings from an earlier start.

        After a disk was replaced or restored, a later reading may have a lower incarnation. It then gets a version just
        above that of the copy, so that it wins on every device. A later stamp alone does not show that, since the
        clock may have been ahead. The ages, which survive a step of the clock, must not contradict it.
        """
        if reading.name in self._world.readings.registers(reading.device):
            own = self.copy(reading.device, reading.name, now_ns)
            incarnation, clock = reading.version
            is_recent = now_ns - own.age_ms * _MS >= self._started_ns
            is_older = own.age_ms > reading.age_ms + AGE_TOLERANCE_MS
            is_later = (own.version[1] > clock and not is_older) or (
                is_recent and own.version != self._copied.get(own.name)
            )
            if is_later and own.version < reading.version:
                version = incarnation, max(own.version[1], clock + 1)
                self.merge(msgspec.structs.replace(own, version=version), now_ns)
                if self._copied.get(own.name) == own.version:
                    self._copied[own.name] = version
                return
        self.merge(reading, now_ns)
        stored_versions = self.versions(reading.device)
        copies = (*self._copied.items(), (reading.name, reading.version))
        self._copied = {
            name: version for name, version in copies if stored_versions.get(name) == version
        }

    def discard(self, device: str, versions: Mapping[str, Version]) -> None:
        """Remove readings, unless they have been replaced."""
        stored_versions = self.versions(device)
        names = [name for name, version in versions.items() if stored_versions.get(name) == version]
        self._world.store.remove_readings(device, names)
