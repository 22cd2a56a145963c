"""Draws the faults of a run, and lets them happen. They overlap freely, also on one device.

Each kind has its own random stream, so a fault stays the same when others are left out.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from itertools import product
from random import Random
from typing import TYPE_CHECKING, Final, NamedTuple

from sim.devices.ledger import Trouble
from sim.devices.machines import THREAD_S
from sim.devices.releases import LAST, PRESENT, release
from sim.devices.site import GATEWAYS, HUB, device_names
from sim.randomness import stream

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from sim.devices.client import Client
    from sim.devices.site import Device, Site

__all__ = ["KINDS", "Fault", "FaultRunner", "draw_faults", "draw_kinds", "earlier_releases"]

KINDS: Final = {
    "kill": "{0} is killed",
    "power": "{0} loses power",
    "stop": "{0} is stopped in order",
    "pause": "{0} is paused",
    "slow": "{0} and its disk are slow",
    "split": "{all} cannot reach the other devices",
    "oneway": "packets from {all} to the other devices are dropped",
    "isolate": "{0} is cut off from devices, clients and hub",
    "halfopen": "the connections of {0} die silently",
    "disk": "the disk of {0} is full",
    "clock": "the clock of {0} is wrong",
    "hub": "the hub is killed",
    "hubcut": "{0} cannot reach the hub",
    "upgrade": "{0} is stopped for its upgrade",
    "stall": "the commits of {0} stall",
}
"""The kinds of faults, with their descriptions."""
KIND_SHARE: Final = 0.35
"""The share of seeds that have a kind."""
EVERY_S: Final = 12.0
"""The mean time between two faults of a kind."""
LENGTHS_S: Final = (0.05, 1), (1, 8), (1, 8), (8, 25)
"""The ranges of a fault's length. The longest outlasts the timeouts of links, replicas and gaps."""
STOP_S: Final = 10.0
"""How long a device may take to stop before it is killed, as in Docker."""
CLOCK_STEPS_S: Final = -3_600, -90, 90, 3_600
SLOW_THREAD_S: Final = 0.4


class Fault(NamedTuple):
    """A fault that is planned."""

    name: str
    """The fault's kind and number, such as `kill.2`."""
    at_s: float
    length_s: float
    machines: tuple[str, ...]
    seed: int

    @property
    def kind(self) -> str:
        """A key of KINDS."""
        return self.name.partition(".")[0]


def draw_kinds(seed: int) -> list[str]:
    """Return the kinds of faults that a seed has."""
    random = stream(seed, "kinds")
    return [kind for kind in KINDS if random.random() < KIND_SHARE]


def draw_faults(seed: int, wanted: Iterable[str], size: int, seconds: float) -> list[Fault]:
    """Return the faults in their order. `wanted` has kinds, or names of single faults."""
    wanted, faults = set(wanted), []
    for kind in KINDS:
        random, at_s, number = stream(seed, f"fault {kind}"), 0.0, 0
        while (at_s := at_s + random.uniform(0, 2 * EVERY_S if number else EVERY_S)) < seconds:
            number += 1
            length_s = min(random.uniform(*random.choice(LENGTHS_S)), seconds - at_s)
            own_seed = random.getrandbits(32)
            machines = _draw_machines(kind, Random(own_seed), device_names(size))
            if {kind, f"{kind}.{number}"} & wanted:
                faults.append(Fault(f"{kind}.{number}", at_s, length_s, machines, own_seed))
    return sorted(faults, key=lambda fault: fault.at_s)


def earlier_releases(faults: list[Fault]) -> dict[str, str]:
    """Return the devices that begin with the last release, each with its name."""
    return {fault.machines[0]: LAST for fault in faults if fault.kind == "upgrade"}


def _draw_machines(kind: str, random: Random, devices: list[str]) -> tuple[str, ...]:
    if kind == "hub":
        return (HUB,)
    if kind == "hubcut":
        return (random.choice(devices[:GATEWAYS]),)
    if kind == "upgrade":  # the first device can always bridge
        return (random.choice(devices[1:]),)
    number = random.randint(1, len(devices) - 1) if kind in {"split", "oneway"} else 1
    return tuple(sorted(random.sample(devices, number)))


class FaultRunner:
    """Lets faults happen to a site and its clients."""

    def __init__(self, site: Site, clients: Mapping[str, Client]) -> None:
        self._site, self._clients, self._ledger = site, clients, site.ledger
        self._outages: Counter[str] = Counter()
        """By device: the number of faults that keep it from running."""

    async def run(self, fault: Fault) -> None:
        """Wait for a fault's time, and return when it has ended."""
        site, ledger = self._site, self._ledger
        if fault.kind.startswith("hub") and HUB not in site.devices:
            return
        await asyncio.sleep(fault.at_s)
        device = site.devices[fault.machines[0]]
        if fault.kind in {"disk", "stall"} and device.release.name != PRESENT:
            return  # only the present code is given a full or stalling disk
        began_s, text = ledger.now(), KINDS[fault.kind]
        ledger.tell(f"{fault.name}: {text.format(*fault.machines, all='+'.join(fault.machines))}")
        ledger.counts[fault.kind] += 1
        ledger.has_had_faults = True
        await self._apply(fault, device)
        if ledger.now() > began_s:
            ledger.tell(f"{fault.name} ends")
        ledger.troubles.append(Trouble(fault.kind, fault.machines, began_s, ledger.now()))

    async def _apply(self, fault: Fault, device: Device) -> None:
        others = [name for name in self._site.names if name not in fault.machines]
        match fault.kind:
            case "kill" | "power" | "stop" | "upgrade" | "hub":
                await self._take_down(fault, device)
            case "pause":
                await _pause(device, fault.length_s)
            case "slow":
                await self._slow_down(fault, device)
            case "split":
                await self._cut(fault, others)
            case "oneway":
                await self._cut(fault, others, is_mutual=False)
            case "isolate":
                await self._cut(fault, [*others, HUB, *self._clients])
            case "hubcut":
                await self._cut(fault, [HUB])
            case "halfopen":
                self._sever(fault, device)
            case "disk":
                device.disk.fillers += 1
                await asyncio.sleep(fault.length_s)
                device.disk.fillers -= 1
            case "stall":
                device.disk.stalls.append(random := Random(fault.seed + 1))
                await asyncio.sleep(fault.length_s)
                device.disk.stalls.remove(random)
            case "clock":
                step_s = Random(fault.seed + 1).choice(CLOCK_STEPS_S)
                self._ledger.tell(f"the clock of {device.name} steps by {step_s:+} s")
                device.machine.wall_offset_ns += step_s * 10**9
                await asyncio.sleep(fault.length_s)
                device.machine.wall_offset_ns -= step_s * 10**9

    async def _take_down(self, fault: Fault, device: Device) -> None:
        self._outages[device.name] += 1
        if fault.kind in {"stop", "upgrade"} and self._outages[device.name] == 1:
            device.stop()
            until_s = self._ledger.now() + STOP_S
            while device.node is not None and self._ledger.now() < until_s:  # noqa: ASYNC110 - a kill ends it, too
                await asyncio.sleep(0.05)
        device.kill(cuts_power=fault.kind == "power")
        await asyncio.sleep(fault.length_s)
        if fault.kind == "upgrade":
            device.release = release(PRESENT)
        self._outages[device.name] -= 1
        if not self._outages[device.name]:
            device.start()

    async def _slow_down(self, fault: Fault, device: Device) -> None:
        random, until_s = Random(fault.seed + 1), self._ledger.now() + fault.length_s
        while self._ledger.now() < until_s:
            device.machine.thread_s = SLOW_THREAD_S
            await _pause(device, random.uniform(0.02, 0.4))
            await asyncio.sleep(random.uniform(0.001, 0.05))
        device.machine.thread_s = THREAD_S

    async def _cut(self, fault: Fault, others: list[str], *, is_mutual: bool = True) -> None:
        pairs = list(product(fault.machines, others))
        pairs += [(other, one) for one, other in pairs if is_mutual]
        self._site.network.cuts.update(pairs)
        await asyncio.sleep(fault.length_s)
        self._site.network.cuts.subtract(pairs)

    def _sever(self, fault: Fault, device: Device) -> None:
        """Sever the connections of a device's clients, which notice it, and perhaps its others, where nobody does."""
        severs_links = Random(fault.seed + 1).random() < 0.3
        for endpoint in list(self._site.network.endpoints):
            if endpoint.far.process.machine is device.machine:
                client = self._clients.get(endpoint.process.machine.name)
                if client is not None:
                    client.vanish()
                elif severs_links:
                    endpoint.sever()


async def _pause(device: Device, seconds: float) -> None:
    process = device.process
    process.pause()
    await asyncio.sleep(seconds)
    process.resume()
