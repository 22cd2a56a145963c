"""Runs one seed: checks safety under faults, then liveness of a healed core.

Faults occur during half of the time. Then all are healed, publishing pauses, and all devices must converge within
CONVERGE_MS. After another period of faults, only a core of devices is healed, the faults between it and the others
become permanent, and the core must converge. If everything were healed, a livelock caused by an asymmetric partition
would not show.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

from flockmq_broker.mesh.limits import MS
from sim.checkers.counts import CountChecker
from sim.checkers.delivery import DeliveryChecker
from sim.checkers.evictions import EvictionWatcher
from sim.checkers.loss import LossChecker
from sim.checkers.memory import MemoryChecker
from sim.checkers.order import OrderChecker
from sim.checkers.retained import RetainedChecker
from sim.checkers.stable_latency import StableLatency
from sim.decoding import shared_decoding
from sim.faults.fault_injector import FaultInjector, draw_clock
from sim.faults.fault_mix import KINDS, FaultMix, draw, draw_media
from sim.faults.plants import PLANTS, planted
from sim.faults.tight import tightened
from sim.graphs import names, random_graph
from sim.ledger import Ledger
from sim.network import Network
from sim.randomness import stream
from sim.runs.event_coverage import CoverageWatcher
from sim.runs.workload import Workload

if TYPE_CHECKING:
    from sim.checkers.checker import Checker, Violation

__all__ = ["LARGE", "Options", "Result", "Simulation", "simulate"]

CONVERGE_MS: Final = 120_000
"""Time limit for convergence. A gap without its origin is given up after 15 s, and later messages are only delivered
and reconciled then. Through a hub that loses many frames, reconciliation may have to restart after up to 16 s."""
INCARNATION_MAX: Final = 1 << 24
"""Range of first incarnations, as in the store: after losing its disk, a device may start above or below its previous
incarnation."""
LARGE: Final = 50
"""Fleet size from which frames that arrive within GRAIN_MS share a turn, as in reality. This saves two thirds of the
work."""
GRAIN_MS: Final = 2.0
POLL_MS: Final = 250
MEMORY_CHECKS: Final = 40
"""How often memory limits are checked in a run."""


@dataclass(frozen=True, slots=True)
class Options:
    """The options of a run. The same options give the same run."""

    seed: int
    nodes: int = 6
    seconds: float = 4.0
    faults: str = "swarm"
    """`swarm` for a mix drawn by the seed, `none`, or kinds of faults separated by commas."""
    degree: int = 4
    rate: float = 30.0
    """Publishes per second in the whole fleet."""
    plain: bool = False
    """Publish only reliable messages of 100 bytes."""
    plant: str = ""
    """A bug to inject, from `sim/faults/plants.py`."""


@dataclass(slots=True)
class Result:
    """The result of a run. It depends on the options only."""

    options: Options
    mix: FaultMix
    timeline: str = ""
    violations: list[Violation] = field(default_factory=list)
    log: list[tuple[int, str]] = field(default_factory=list)
    counts: dict[str, int] = field(default_factory=dict)
    figures: dict[str, Any] = field(default_factory=dict)
    stable_ms: dict[str, float] = field(default_factory=dict)


def mix_of(options: Options) -> FaultMix:
    """Return the faults of a run."""
    if options.faults == "none":
        return FaultMix()
    random = stream(options.seed, "mix")
    if options.faults == "swarm":
        return draw(random)
    kinds = options.faults.split(",")
    unknown = sorted(set(kinds) - set(KINDS))
    if unknown:
        raise ValueError(f"unknown faults {', '.join(unknown)}; choose {', '.join(KINDS)}")
    return draw(random, kinds)


def simulate(options: Options) -> Result:
    """Run a seed."""
    mix = mix_of(options)
    if options.plant and options.plant not in PLANTS:
        raise ValueError(f"unknown bug {options.plant!r}; choose {', '.join(PLANTS)}")
    small, plant = tightened(wanted=mix.tight, devices=options.nodes), PLANTS.get(options.plant)
    with small, planted(plant), shared_decoding():
        return Simulation(options, mix).run()


class Simulation:
    """The state of one simulated mesh during a run."""

    def __init__(self, options: Options, mix: FaultMix) -> None:
        self.options = options
        self.mix = mix
        devices = names(options.nodes)
        random = stream(options.seed, "graph")
        edges = random_graph(devices, options.degree, random)
        clocks = stream(options.seed, "clocks")
        self.network = Network(
            devices,
            (),
            options.seed,
            grain_ms=GRAIN_MS if options.nodes >= LARGE else 0,
            incarnation_max=INCARNATION_MAX,
            recording=False,
            clocks={name: draw_clock(clocks) for name in devices} if mix.clocks_per_s else None,
            media=draw_media(stream(options.seed, "media"), devices, mix.wireless),
        )
        network = self.network
        ledger = self.ledger = Ledger()
        self.sometimes = CoverageWatcher()
        evictions = EvictionWatcher(network)
        delivery = DeliveryChecker(ledger, evictions)
        self.stable = StableLatency(ledger, delivery)
        order = OrderChecker(ledger)
        self.loss = LossChecker(ledger, delivery, network, tight=mix.tight)
        self.retained = RetainedChecker(network, evictions)
        self.memory = MemoryChecker(network)
        self.counts = CountChecker(ledger, network)
        self.checkers: list[Checker] = [
            delivery,
            self.loss,
            self.counts,
            order,
            self.retained,
            self.memory,
        ]
        self.sometimes.watch(network)
        network.watchers += [ledger, evictions, self.stable, *self.checkers, self.sometimes]
        for name in devices:
            for watcher in network.watchers:
                watcher.booted(network.now_ns, name)
        network.edges = edges
        self.faults = FaultInjector(network, mix, options.seed)
        self.workload = Workload(
            network,
            ledger,
            options.seed,
            rate=options.rate,
            burst=mix.burst,
            plain=options.plain,
        )
        for edge in edges:
            network.connect(edge)
        self.converged_ms: list[int] = []

    def run(self) -> Result:
        """Run all phases."""
        devices = list(self.network.devices)
        half_ms = self.options.seconds * 1000 / 2
        try:
            self._faults(half_ms)
            self._converge(devices, "quiet period")
            self._faults(half_ms)
            core = self._core(devices)
            if self.options.faults != "none":
                self.faults.make_permanent(core)
            self._converge(core, "healed core")
        except Exception as error:  # noqa: BLE001 - whatever a mesh raises is what this looks for
            self.memory.guarantee = "no device raises an exception"
            self.memory.violated(self.network.now_ns, "", f"{type(error).__name__}: {error}")
            core = devices
        return self._result(core)

    def _core(self, devices: list[str]) -> list[str]:
        """Return the core to heal: a connected set of about half of the devices or more."""
        if self.options.faults == "none":
            return devices
        random = stream(self.options.seed, "core")
        size = random.randint(max(2, len(devices) // 2), len(devices))
        core = [random.choice(devices)]
        while len(core) < size:
            inside = set(core)
            edges = [e for e in self.network.edges if (e[0] in inside) is not (e[1] in inside)]
            a, b = random.choice(edges)
            core.append(b if a in core else a)
        return sorted(core, key=devices.index)

    def _faults(self, ms: float) -> None:
        self.workload.start()
        self.faults.start()
        for _ in range(MEMORY_CHECKS // 2):
            self.network.run(ms / (MEMORY_CHECKS // 2))
            for name in self.network.devices:
                self.memory.check(name)
            self.counts.check(list(self.network.devices))
        self.faults.stop()
        self.workload.stop()

    def _converge(self, core: list[str], when: str) -> None:
        """Heal the core, wait until nothing is missing, and check it."""
        network = self.network
        self.faults.heal(core)
        self.retained.expect(core)
        began_ns = network.now_ns
        missing = self.loss.missing(core)
        while network.now_ns - began_ns < CONVERGE_MS * MS:
            network.run(POLL_MS)
            missing = self.loss.still_missing(missing, core) or self.loss.missing(core)
            if not missing and not self.retained.differing(core):
                break
        self.converged_ms.append((network.now_ns - began_ns) // MS)
        self.faults.log.append((network.now_ns // MS, f"end of the {when}"))
        self.loss.finish(core)
        self.counts.check(core)
        self.retained.finish(core)

    def _result(self, core: list[str]) -> Result:
        network = self.network
        self.sometimes.finish()
        self.sometimes.counts["exact counts"] += self.counts.checked
        self.sometimes.counts["refused"] += self.workload.refused
        messages = self.ledger.messages
        result = Result(self.options, self.mix)
        result.timeline = network.timeline()
        result.violations = sorted(row for checker in self.checkers for row in checker.violations)
        result.log = self.faults.log
        result.counts = {k: v for k, v in sorted(self.sometimes.counts.items()) if v}
        result.stable_ms = self.stable.quantiles_ms(core)
        result.figures = {
            "published": len(messages),
            "acknowledged": sum(message.acknowledged for message in messages),
            "frames": network.frames,
            "frame_bytes": network.frame_bytes,
            "core": len(core),
            "converged_ms": self.converged_ms,
            "virtual_ms": network.now_ns // MS,
        }
        return result
