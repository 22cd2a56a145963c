"""`HiddenReports`: the other devices' reports that are alive, and hidden only by this device's removals.

A device that gets a removal ends its own report at once. One that is switched off cannot, so the removal must outlast
its report. This module does no I/O and reads no clock.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_agent.contract.errors import OperationRefused
from flockmq_agent.contract.limits import REPORTED_OBSTACLES_MAX

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

HIDING_REMOVALS_MAX: Final = REPORTED_OBSTACLES_MAX * 3 // 4
"""Maximum removals that wait for other devices. They leave a quarter of a device's limit for its own reports."""


class HiddenReports:
    """By the obstacle that a removal names: the devices whose reports it hides, and when each report expires."""

    def __init__(self) -> None:
        self._until_ns: dict[str, dict[str, int]] = {}

    def __contains__(self, obstacle: object) -> bool:
        return obstacle in self._until_ns

    def devices(self, obstacle: str) -> tuple[str, ...]:
        """Return the devices whose reports of an obstacle are hidden, sorted."""
        return tuple(sorted(self._until_ns.get(obstacle, ())))

    def add(self, obstacle: str, until_ns: Mapping[str, int]) -> None:
        """Note hidden reports of an obstacle, given their expiries by device."""
        if until_ns:
            self._until_ns.setdefault(obstacle, {}).update(until_ns)

    def resume(self, obstacle: str, devices: Iterable[str], until_ns: int) -> None:
        """Take over a removal from before the start. The reports that it lists end with it at the latest."""
        self._until_ns.pop(obstacle, None)
        self.add(obstacle, dict.fromkeys(devices, until_ns))

    def discard(self, obstacle: str, device: str) -> None:
        """Note that a device's report has ended, or has been replaced by one that is not hidden."""
        if (devices := self._until_ns.get(obstacle)) is not None:
            devices.pop(device, None)
            if not devices:
                del self._until_ns[obstacle]

    def expire(self, now_ns: int) -> None:
        """Forget the reports that have expired."""
        for obstacle, devices in list(self._until_ns.items()):
            for device in [device for device, until_ns in devices.items() if until_ns <= now_ns]:
                self.discard(obstacle, device)

    def check_room(self, obstacle: str) -> None:
        """Raise OperationRefused if the limit allows no further removal that hides a report."""
        if obstacle not in self._until_ns and len(self._until_ns) >= HIDING_REMOVALS_MAX:
            absent = ", ".join(sorted(set().union(*self._until_ns.values())))
            raise OperationRefused(
                f"{len(self._until_ns)} removals of this device still hide reports of {absent:.100}",
                "reconnect that device, remove the obstacle at another one, or wait until the reports expire",
            )
