"""Whether devices agree: each publishes a short digest of its world in `Resources`, and any device can compare them.

The digest covers the state that changes seldom: the statuses of devices, published models, alerts, zones, remembered
objects, and which observers are heard. Devices that hear the same observers derive the same objects. Positions, counts
and tasks are left out, since they change too often for two devices to hold the same ones at one moment.

Retained values, which include counts and tasks, readings and settings are compared elsewhere (`fleet/agreement/`). A
device that finds a lasting difference in them reports a problem, and does not count as agreeing.
"""

from __future__ import annotations

from hashlib import blake2b
from typing import TYPE_CHECKING, Final, Literal, NamedTuple, TypeAlias

import msgspec

from flockmq_agent.contract.payloads.problem import DISAGREEMENT

if TYPE_CHECKING:
    from flockmq_agent.world.snapshot import Snapshot

Agreement: TypeAlias = Literal["agrees", "comparing", "differs", "untold"]
"""Whether another device's world digest matches this device's. `comparing` means that there is no match yet, which
messages in flight may explain. `untold` means that the other device's release publishes no digest."""

DIGEST_BYTES: Final = 4
"""The length of a world digest. Two different worlds have the same digest once in four billion comparisons."""
IN_FLIGHT_NS: Final = 10_000_000_000
"""For how long a past digest of this device still counts as a match: the lifetime of `Resources` on the mesh."""
MISSES_MAX: Final = 3
"""A device differs once this many of its digests in a row have found no match, which takes ten seconds."""


def shared_digest(world: Snapshot) -> str:
    """Return a hash of a world's slowly changing state, by which devices check that they agree.

    All releases must compute the same hash, so a hash of any other state needs a new field in `Resources`.
    """
    contents = (
        sorted((device, status.state) for device, status in world.status.items()),
        sorted((name, model.version) for name, model in world.models.items()),
        sorted((key, alert.message.state) for key, alert in world.alerts.items()),
        sorted((key, sorted(layout.zones.items())) for key, layout in world.layouts.items()),
        sorted(
            name for floor in world.floors.values() for name in (*floor.landmarks, *floor.same_as)
        ),
        sorted(observer.name for floor in world.floors.values() for observer in floor.observers),
    )
    return blake2b(msgspec.json.encode(contents), digest_size=DIGEST_BYTES).hexdigest()


def shared_values(world: Snapshot) -> dict[str, object]:
    """Return, by topic, the slowly changing values that devices hash to check that they agree (`shared_digest`)."""
    values: dict[tuple[str, ...], object] = {}
    values |= {("status", device): status.state for device, status in world.status.items()}
    values |= {("model", name): model.version for name, model in world.models.items()}
    values |= {("alert", *key): alert.message.state for key, alert in world.alerts.items()}
    values |= {
        ("floor", *key): sorted(layout.zones.items()) for key, layout in world.layouts.items()
    }
    for floor in world.floors.values():
        values |= {("landmark", name): None for name in (*floor.landmarks, *floor.same_as)}
        values |= {
            ("tracks", observer.device, observer.sensor): None for observer in floor.observers
        }
    return {"/".join(("flock/v1", world.site, *levels)): value for levels, value in values.items()}


class _Compared(NamedTuple):
    received_ns: int
    """When the newest digest of a device arrived."""
    misses: int
    """How many consecutive digests of the other device have matched none of this device's recent digests."""


class AgreementCheck:
    """Compares the digests of other devices with those that this device has recently had."""

    def __init__(self) -> None:
        self._own: dict[str, int] = {}
        """When this device last had each digest."""
        self._compared: dict[str, _Compared] = {}

    def update(self, world: Snapshot, now_ns: int) -> dict[str, Agreement]:
        """Return whether each other live device agrees with this one, whose digest is sampled only by this call."""
        self._own = {
            key: at_ns for key, at_ns in self._own.items() if now_ns - at_ns <= IN_FLIGHT_NS
        }
        self._own[shared_digest(world)] = now_ns
        before, self._compared = self._compared, {}
        agreements: dict[str, Agreement] = {}
        for device in world.alive(now_ns):
            heard = world.resources.get(device)
            if heard is None:
                agreements[device] = "comparing"
            elif not heard.message.digest:
                agreements[device] = "untold"
            else:
                received_ns, misses = before.get(device, _Compared(-1, 0))
                if heard.message.digest in self._own:
                    misses = 0
                elif heard.heard_ns != received_ns:
                    misses += 1
                self._compared[device] = _Compared(heard.heard_ns, misses)
                agreements[device] = _agreement(misses)
        reporting = [device for device in agreements if _reports_difference(world, device)]
        if not reporting and _reports_difference(world, world.device):
            reporting = list(agreements)
        return agreements | dict.fromkeys(reporting, "differs")


def _reports_difference(world: Snapshot, device: str) -> bool:
    heard = world.resources.get(device)
    return heard is not None and any(
        problem.kind == DISAGREEMENT for problem in heard.message.problems
    )


def _agreement(misses: int) -> Agreement:
    if misses >= MISSES_MAX:
        return "differs"
    return "comparing" if misses else "agrees"
