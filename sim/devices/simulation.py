"""Runs one seed: the clients subscribe in peace, then publish and roam under faults, and then all may settle."""

from __future__ import annotations

import asyncio
import logging
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Final

from sim.checkers.checker import Violation
from sim.devices.checks import CHECKS, RunChecker
from sim.devices.client import Client
from sim.devices.disk import folder_for_disks
from sim.devices.faults import KINDS, FaultRunner, draw_faults, draw_kinds, earlier_releases
from sim.devices.ledger import Ledger
from sim.devices.machines import running
from sim.devices.plants import PLANTS
from sim.devices.releases import PRESENT, release
from sim.devices.roles import ROLES, draw_roles
from sim.devices.site import Site
from sim.faults.plants import planted
from sim.randomness import stream

if TYPE_CHECKING:
    from collections.abc import Collection
    from pathlib import Path

    from sim.devices.faults import Fault

__all__ = ["REPEATS", "Options", "Result", "chosen", "simulate"]

REPEATS: Final = "repeats: "
"""The prefix of the counts of repeats, before their reason."""
NODES: Final = 2, 3, 3, 3, 3, 3, 4, 4, 4, 5
SECONDS: Final = 12, 12, 16, 16, 40
"""Most runs are small and short, since these find as much in less time. The long ones outlast all timeouts."""
START_S: Final = 1.0
"""The time for the devices to link, and again for the clients to subscribe."""
POLL_S: Final = 1.0
QUIET_S: Final = 4.0
"""How long all must have been well at the end of a run, so that late repeats show."""
SETTLE_S: Final = 70.0
"""The time after the last fault by which all must be well. The longest timeout of a device is a minute."""
_MAY_HEAL: Final = "served", "lost", "retained", "one-session", "replicated", "will-published"
"""The checks whose findings may go away with time."""


@dataclass(frozen=True, slots=True)
class Options:
    """The options of a run. The same options give the same run. Lists are separated by commas."""

    seed: int
    nodes: int = 0
    """0: the seed draws it from NODES."""
    seconds: float = 0.0
    """How long faults last; 0: the seed draws it from SECONDS."""
    faults: str = "swarm"
    """`swarm` for kinds that the seed draws, `none`, or a list of kinds and single faults."""
    clients: str = "swarm"
    """`swarm` for clients that the seed draws, or a list of roles."""
    checks: str = "all"
    plant: str = ""
    """A bug to inject, from `plants.py`."""
    log: bool = False
    """Whether the story has all that the devices log, instead of their warnings."""


@dataclass(slots=True)
class Result:
    """The result of a run. It depends on the options only."""

    options: Options
    faults: list[Fault]
    clients: list[str]
    is_ring: bool = False
    gateways: list[str] = field(default_factory=list)
    timeline: str = ""
    violations: list[Violation] = field(default_factory=list)
    story: list[tuple[float, str, str]] = field(default_factory=list)
    counts: dict[str, int] = field(default_factory=dict)

    @property
    def releases(self) -> dict[str, str]:
        """The devices that begin with an earlier release, with that release."""
        return earlier_releases(self.faults)


def simulate(options: Options) -> Result:
    """Run a seed.

    Raises:
        ValueError: An option names something that does not exist.
    """
    seed, random = options.seed, stream(options.seed, "size")
    nodes, seconds = random.choice(NODES), random.choice(SECONDS)
    options = replace(options, nodes=options.nodes or nodes, seconds=options.seconds or seconds)
    if options.nodes < 2:
        raise ValueError("a site needs at least two devices")
    kinds = (
        draw_kinds(seed) if options.faults == "swarm" else chosen(options.faults, KINDS, "fault")
    )
    roles = (
        draw_roles(seed) if options.clients == "swarm" else chosen(options.clients, ROLES, "client")
    )
    checks = list(CHECKS) if options.checks == "all" else chosen(options.checks, CHECKS, "check")
    chosen(options.plant or "none", PLANTS, "bug")
    result = Result(options, draw_faults(seed, kinds, options.nodes, options.seconds), roles)
    for name in (PRESENT, *result.releases.values()):
        release(name)  # before the clocks are replaced, of which a module may keep a reference
    with ExitStack() as stack:
        folder = stack.enter_context(folder_for_disks())
        stack.enter_context(planted(PLANTS.get(options.plant)))
        loop = stack.enter_context(running(seed))
        try:
            loop.run_until_complete(_run(result, checks, folder, stack))
        finally:
            loop.end_processes()
    return result


def chosen(text: str, known: Collection[str], what: str) -> list[str]:
    """Return the names in an option's list, or raise ValueError. A known name may have a dot and a number."""
    names = [] if text == "none" else text.split(",")
    for name in names:
        if name not in known and name.partition(".")[0] not in known:
            raise ValueError(f"unknown {what} {name!r}; choose {', '.join(known)}")
    return names


async def _run(result: Result, checks: list[str], folder: Path, stack: ExitStack) -> None:
    options, ledger = result.options, Ledger()
    has_hub = any(ROLES[name].is_at_hub for name in result.clients)
    site = Site(ledger, folder, options.seed, options.nodes, result.releases, has_hub=has_hub)
    stack.enter_context(site.installed(logging.INFO if options.log else logging.WARNING))
    stack.callback(site.close)
    clients = {name: Client(name, site, options.seed) for name in result.clients}
    for group in (site.devices, clients):
        for each in group.values():
            each.start()
        await asyncio.sleep(START_S)
    while has_hub and not site.is_bridged and ledger.now() < SETTLE_S:  # noqa: ASYNC110 - no event tells it
        await asyncio.sleep(POLL_S)

    for client in clients.values():
        client.play(options.seconds)
    runner = FaultRunner(site, clients)
    await asyncio.gather(asyncio.sleep(options.seconds), *map(runner.run, result.faults))
    ledger.tell("all faults have ended")

    checker = RunChecker(site, clients)
    await _settle(checker, ledger)
    result.violations = [
        Violation(round(at_s * 1000), name, subject, text)
        for name in checks
        for at_s, subject, text in CHECKS[name](checker)
    ]
    result.is_ring, result.timeline = site.is_ring, site.network.trace.hexdigest()
    result.story, result.gateways = list(ledger.story), site.gateways
    ledger.counts["published"] = len(ledger.messages)
    ledger.counts["received"] = sum(map(len, ledger.receipts.values()))
    ledger.counts["wills"] = len(ledger.wills)
    ledger.counts.update(f"{REPEATS}{reason}" for reason in checker.reasons_of_repeats())
    result.counts = dict(sorted((+ledger.counts).items()))


async def _settle(checker: RunChecker, ledger: Ledger) -> None:
    """Wait until all that may heal has been well for QUIET_S, or SETTLE_S is over."""
    began_s = unwell_s = ledger.now()
    while ledger.now() < min(unwell_s + QUIET_S, began_s + SETTLE_S):
        await asyncio.sleep(POLL_S)
        if any(any(CHECKS[name](checker)) for name in _MAY_HEAL):
            unwell_s = ledger.now()
