"""Presence: decides when to publish that this device is up or down, and that a neighbour is lost.

A last-will message on a device's own broker would die with the device, so its neighbours publish `lost` on its behalf.
They do so when the device has been silent for too long, and retry if the status does not change. If its neighbours
have vanished with it, as in a split or a power cut, the live devices step in, staggered by name so that one message is
enough. A device that finds itself declared lost refutes this by publishing `up` with a higher refutation number.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Literal

from flockmq_agent.contract.messages import Status
from flockmq_broker.api.node import INCARNATION_KNOWN_MAX
from flockmq_broker.api.topics import REFUTATION_BITS

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from flockmq_agent.world.snapshot import Snapshot

REFUTATION_MAX: Final = 2**REFUTATION_BITS - 1
LOST_AGAIN_NS: Final = 10_000_000_000
"""Retry interval for declaring a device lost that is still listed as up; the mesh may have been full. The value is an
estimate, not measured."""
NEVER_SEEN_NS: Final = 60_000_000_000
"""How long a device that has not been seen since this one started may stay listed as up. It may still be booting. The
value is an estimate, not measured."""
TURN_NS: Final = 2_000_000_000
"""The time that a silent device's neighbours get to declare it lost, and then each live device with a lower name. It
covers their check, which comes once a second, and the way of their message."""
EACH_SILENT_NS: Final = 500_000_000
"""The least wait for each silent device, up to NEVER_SEEN_NS. A robot in a dead spot misses its whole hall, and every
device that it has declared lost must refute that when it returns. An estimate."""


class Presence:
    """Creates the status messages of one device.

    Args:
        device: The device's id.
        incarnation: Returns this start's incarnation, which the mesh may raise after a disk was lost.
        advance_incarnation: Makes the mesh continue with an incarnation above the given one.
        start_id: Returns the present value of `Status.start`.
        is_robot: The value of `Status.robot`.
    """

    def __init__(
        self,
        device: str,
        incarnation: Callable[[], int],
        advance_incarnation: Callable[[int], None],
        start_id: Callable[[], str] = str,
        *,
        is_robot: bool | None = None,
    ) -> None:
        self._device, self._is_robot = device, is_robot
        self._incarnation = incarnation
        self._advance_incarnation = advance_incarnation
        self._start_id = start_id
        self._refutation = 0
        self._declared_lost: dict[str, tuple[tuple[int, int], int]] = {}
        """By device: the (incarnation, refutation) with which it was declared lost, and when."""
        self._silent: dict[tuple[str, int], tuple[int, int]] = {}
        """By (device, incarnation): the refutation number and the time when its heartbeats were first missed."""

    def own_status(self, state: Literal["up", "down"], at_ms: int) -> Status:
        """Return this device's own status."""
        return Status(
            state=state,
            incarnation=self._incarnation(),
            refutation=self._refutation,
            at_ms=at_ms,
            by=self._device,
            start=self._start_id() if state == "up" else "",
            robot=self._is_robot,
        )

    def refute(self, stored_status: Status | None, at_ms: int) -> Status | None:
        """Return the status to publish if the fleet's status of this device is wrong; None if it is right.

        If the known status has a later incarnation, or its refutation number is at the limit, the device continues with
        a higher incarnation.

        Args:
            stored_status: This device's status as the fleet knows it; None if there is none.
            at_ms: Wall time for the new status.
        """
        mine = self._incarnation()
        if stored_status is not None and (
            stored_status.incarnation > mine
            or (stored_status.incarnation == mine and stored_status.refutation >= REFUTATION_MAX)
        ):
            self._advance_incarnation(stored_status.incarnation)
            mine = self._incarnation()
        if stored_status is not None and stored_status.incarnation == mine:
            if (stored_status.state, stored_status.start) == ("up", self._start_id()):
                return None
            self._refutation = max(self._refutation, stored_status.refutation) + 1
        return self.own_status("up", at_ms)

    def lost(
        self, former_neighbours: Iterable[str], world: Snapshot, now_ns: int, at_ms: int
    ) -> list[tuple[str, Status]]:
        """Return the devices to declare lost now, with their status."""
        alive = set(world.alive(now_ns))
        declarations: list[tuple[str, Status]] = []
        for name in sorted({*former_neighbours, *self._undeclared(world, alive, now_ns)}):
            status = world.status.get(name)
            if name in alive or status is None or status.state != "up":
                continue
            if status.incarnation > INCARNATION_KNOWN_MAX:
                continue  # no device would accept a status that cannot be refuted
            version = (status.incarnation, status.refutation)
            before, at_ns = self._declared_lost.get(name, ((-1, -1), 0))
            if before >= version and now_ns - at_ns < LOST_AGAIN_NS:
                continue
            self._declared_lost[name] = version, now_ns
            declarations.append(
                (
                    name,
                    Status(
                        state="lost",
                        incarnation=status.incarnation,
                        refutation=status.refutation,
                        at_ms=at_ms,
                        by=self._device,
                        robot=status.robot,
                    ),
                )
            )
        return declarations

    def _undeclared(self, world: Snapshot, alive: set[str], now_ns: int) -> list[str]:
        """Return the devices that have been silent for so long that it is up to this device to declare them lost.

        A device that has refuted meanwhile is alive behind a link that drops its heartbeats, and is left to its
        neighbours.
        """
        before, self._silent = self._silent, {}
        for name, status in world.status.items():
            if name not in alive and name != self._device:
                key = name, status.incarnation
                self._silent[key] = before.get(key, (status.refutation, now_ns))
        turn_ns = TURN_NS * sum(other < self._device for other in alive)
        silent = sum(name in world.peers for name, _ in self._silent)
        wait_ns = min(max(TURN_NS, silent * EACH_SILENT_NS), NEVER_SEEN_NS)
        return [
            name
            for (name, _), (refutation, at_ns) in self._silent.items()
            if now_ns - at_ns >= turn_ns + (wait_ns if name in world.peers else NEVER_SEEN_NS)
            and refutation == world.status[name].refutation
        ]
