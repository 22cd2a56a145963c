"""`attacks`: measures how attacks on one device affect a fleet of three.

Devices `a`, `b` and `c` form a row, linked by mutual TLS with tags; each publishes obstacles and reduces those of the
others. `b` in the middle is attacked by a process that takes a fifth of a core (`bench.attackers`), so everything
between `a` and `c` passes the attacked device. The attacker has the lowest priority, because it represents another
machine but shares this one's cores. Quiet and attacked windows alternate. The benchmark records the 99th percentile of
latency from publish to reduced, at the attacked device and at the others (ratios and differences of neighbouring
windows, and their medians), the memory of `b` compared with what its limits allow, and what `b` counted.
`docs/developers/threats.md` describes the attacks and defences.

A first run without an attack shows the noise. The memory that `b` gains in that run, as the log of its traffic fills,
is added to what each attack may use.

The memory bounds follow from `broker/flockmq_broker/server/limits.py` and `broker/flockmq_broker/mesh/limits.py`. Each
attack has its own fleet, so that no attack affects the next. If only the outcome matters, attacks by connections share
one. Lost updates are a problem.
"""

from __future__ import annotations

import asyncio
import time
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, Final

from bench.attackers.defended_device import WRONGLY_ACCEPTED
from bench.attackers.identities import make_identities
from bench.common.figures import median, percentile
from bench.common.processes import Processes
from bench.common.procfs import cpu_s, rss_mb
from bench.common.progress import note_position
from bench.common.result import BenchResult
from flockmq.cli.apps.demo.fleet.identities import identity_of

if TYPE_CHECKING:
    from pathlib import Path

    from bench.common.processes import RoleProcess

__all__ = ["ATTACKS", "Attack", "run"]


@dataclass(frozen=True, slots=True)
class Attack:
    """An attack and its expected outcome."""

    name: str
    memory_mb: float
    """Additional memory that the attacked device may use, according to its limits."""
    counted: tuple[str, ...]
    """Counters that the attack must increase on the attacked device."""
    device: str = ""
    """Behaviour of a dishonest device; empty if the attack uses connections."""
    tags: str = "mac"
    accepted: tuple[str, ...] = ()
    """Messages that the fleet is known to accept (docs/developers/threats.md); any others fail the run."""


_WAITING_MB: Final = 24.0
"""Memory allowance for 64 handshakes of 50 KB, and twice 128 connections of 80 KiB before CONNECT."""
_PARTS_MB: Final = 32.0 + _WAITING_MB
"""Memory allowance for incomplete packets."""
_FILTERS_MB: Final = 37.0 + _WAITING_MB
"""Memory allowance for the levels of filters: 100,000 of 370 bytes."""
_LOG_MB: Final = 32.0 + 8.0 + 2 * 4.0
"""Memory allowance for the relay log, bundles that wait for a gap, and queues for two neighbours."""
_RETAINED_MB: Final = 32.0 + 20.0 + _LOG_MB + _WAITING_MB
"""Retained values of programs: 32 MB of topics and payloads, growth included, 20,000 entries of 1 KB of objects."""
_QUEUES_MB: Final = 64.0 + 20 * 1.25 + _LOG_MB
"""The QoS 1 queues of all clients together, and QoS 0 queues and sockets of twenty clients."""

ATTACKS: Final = (
    Attack("no certificate", _WAITING_MB, ("refused: it sent no certificate",)),
    Attack(
        "another fleet",
        _WAITING_MB,
        ("refused: its certificate is not signed by this fleet's authority",),
    ),
    Attack("expired", _WAITING_MB, ("refused: expired",)),
    Attack("revoked", _WAITING_MB, ("refused: revoked",)),
    Attack("connections", _WAITING_MB, ("clients: handshakes_dropped",)),
    Attack("half open", _WAITING_MB, ("clients: handshakes_dropped",)),
    Attack("slow connect", _WAITING_MB, ("clients: timed_out",)),
    Attack("huge packets", _PARTS_MB, ("clients: malformed", "clients: forbidden")),
    Attack("subscription bombs", _FILTERS_MB, ("clients: subscriptions_refused",)),
    Attack("retained bombs", _RETAINED_MB, ()),
    Attack("names", _WAITING_MB, ("clients: malformed",)),
    Attack("never reads", _QUEUES_MB, ("clients: shed",)),
    Attack("impersonation", _LOG_MB, ("mesh: messages_refused",), device="impersonation"),
    Attack("model version", _LOG_MB, ("mesh: messages_refused",), device="model version"),
    Attack("future clock", _LOG_MB, (), device="future clock"),
    Attack("relay, mac", _LOG_MB, ("mesh: tags_refused",), device="relay", accepted=("forged",)),
    Attack("relay, signed", _LOG_MB, ("mesh: tags_refused",), device="relay", tags="signed"),
)
NO_ATTACK: Final = Attack("no attack", 0.0, ())
DEVICES: Final = ("a", "b", "c")
VICTIM: Final = "b"
LATER_MS_MAX: Final = 5.0
RATIO_MAX: Final = 2.0
_AHEAD_S: Final = 0.15
"""Time from the start of the attack to the start of the window."""
_ARRIVAL_S: Final = 60.0
_SAMPLE_S: Final = 0.1


@dataclass(frozen=True, slots=True)
class AttacksPlan:
    """The number and length of the measurement windows."""

    windows: int = 5
    windows_max: int = 5
    """Windows are added until all expected counters have changed; each is four times as long as the last."""
    window_s: float = 1.5
    rate: float = 100.0
    """Obstacle updates per second of each device."""
    measures: bool = True
    """False if only the outcome matters, not the timing."""


QUICK: Final = AttacksPlan(windows=1, windows_max=4, window_s=0.7, measures=False)
"""On a busy machine, such a short window is hardly enough to open the connections."""


async def run(*, quick: bool = False, only: list[str] | None = None) -> BenchResult:
    """Run the attacks, or those in `only`."""
    plan = QUICK if quick else AttacksPlan()
    result = BenchResult("attacks")
    result.ratios["outside"] = 0
    grows_mb = 0.0
    if plan.measures or NO_ATTACK.name in (only or ()):
        async with Processes(timed=plan.measures) as processes:
            fleet = await _Fleet.start(processes, NO_ATTACK)
            grows_mb = await _run_scenario(fleet, NO_ATTACK, plan, result)
    chosen = [attack for attack in ATTACKS if not only or attack.name in only]
    total = len(chosen)
    while chosen:
        note_position("attack", total - len(chosen) + 1, total, chosen[0].name)
        shares = not plan.measures and not chosen[0].device
        async with Processes(timed=plan.measures) as processes:
            fleet = await _Fleet.start(processes, chosen[0])
            await _run_scenario(fleet, chosen.pop(0), plan, result, grows_mb)
            while shares and chosen and not chosen[0].device:
                note_position("attack", total - len(chosen) + 1, total, chosen[0].name)
                await fleet.change_attack(chosen[0])
                await _run_scenario(fleet, chosen.pop(0), plan, result, grows_mb)
    return result


@dataclass(slots=True)
class _AttackWindow:
    """Figures of one window, in ms."""

    others: float
    attacked: float
    busy: float
    """Share of a core that the attacked device used."""


class _Fleet:
    """The devices and the attacker."""

    attacker: RoleProcess

    def __init__(
        self, processes: Processes, members: Path, devices: dict[str, RoleProcess]
    ) -> None:
        self._processes = processes
        self._members = members
        """The folder with the identities."""
        self.devices = devices
        self.victim = devices[VICTIM]

    @staticmethod
    async def start(processes: Processes, attack: Attack) -> _Fleet:
        """Start the devices in a row, and the attacker, which stays quiet."""
        members = processes.directory("members")
        await asyncio.to_thread(make_identities, members)

        async def role(name: str, kind: str, to: list[list[Any]], **more: Any) -> RoleProcess:
            return await processes.start_role(
                f"device-{name}",
                kind,
                device=name,
                state=str(processes.directory(name)),
                neighbours=to,
                identity=str(identity_of(members, name)),
                tags=attack.tags,
                **more,
            )

        kind = "bench.attackers.defended_device:DefendedDevice"
        victim = await role(VICTIM, kind, [])
        near = [[VICTIM, victim.opened[0]]]
        others = [name for name in DEVICES if name != VICTIM]
        started = await asyncio.gather(*(role(name, kind, near) for name in others))
        devices = dict(zip(others, started, strict=True)) | {VICTIM: victim}
        fleet = _Fleet(processes, members, devices)
        if attack.device:
            hostile = "bench.attackers.dishonest_device:DishonestDevice"
            fleet.attacker = await role("e", hostile, near, attack=attack.device, victim=VICTIM)
        else:
            await fleet.change_attack(attack)
        for name, device in devices.items():
            links = len(others) + bool(attack.device) if name == VICTIM else 1
            await device.ask("linked", links=links)
        return fleet

    async def change_attack(self, attack: Attack) -> None:
        """Start an attacker that uses connections."""
        self.attacker = await self._processes.start_role(
            "attacker",
            "bench.attackers.client_attacker:ClientAttacker",
            attack=attack.name,
            target=[*self.victim.opened, str(self._members)],
        )

    async def window(
        self, plan: AttacksPlan, *, attacked: bool
    ) -> tuple[_AttackWindow, dict[str, Any], int]:
        """Run one window; return its figures, the attacker's report, and the number of missing updates."""
        count = round(plan.window_s * plan.rate)
        at_ns = time.monotonic_ns() + int(_AHEAD_S * 1e9)
        seconds = _AHEAD_S + plan.window_s
        busy_s = cpu_s({self.victim.pid}) or 0.0
        attack = asyncio.create_task(self._attack(seconds if attacked else 0.0))
        published = await asyncio.gather(
            *(
                one.ask("publish", at_ns=at_ns, count=count, rate=plan.rate)
                for one in self.devices.values()
            )
        )
        busy_s = (cpu_s({self.victim.pid}) or 0.0) - busy_s
        report = await attack
        timestamps = {
            (name, number): published_ns
            for name, stamped in zip(self.devices, published, strict=True)
            for number, published_ns in stamped
        }
        late: dict[bool, list[float]] = {True: [], False: []}
        missing = 0
        for name, device in self.devices.items():
            origins = [other for other in self.devices if other != name]
            received = await device.ask(
                "received", origins=origins, count=count, within_s=_ARRIVAL_S
            )
            found = {
                (origin, number): (at_ns - timestamps[origin, number]) / 1e6
                for origin, number, at_ns in received
                if origin != name and (origin, number) in timestamps
            }
            late[name == VICTIM] += found.values()
            missing += count * len(origins) - len(found)
        tails = (percentile(late[False], 99), percentile(late[True], 99))
        return _AttackWindow(*tails, busy_s / seconds), report, missing

    async def _attack(self, seconds: float) -> dict[str, Any]:
        report: dict[str, Any] = {}
        if seconds:
            report = await self.attacker.ask("attack", seconds=seconds)
        return report


async def _run_scenario(
    fleet: _Fleet,
    attack: Attack,
    plan: AttacksPlan,
    result: BenchResult,
    grows_mb: float | None = None,
) -> float:
    """Run one attack, and return the device's memory growth in MB. Without an attack, this is the baseline."""
    fleet.attacker.lower_priority()
    first, _, missing = await fleet.window(plan, attacked=False)  # warms up
    before = await fleet.victim.ask("counters")
    memory_mb = rss_mb({fleet.victim.pid}) or 0.0
    peak = asyncio.create_task(_peak_mb(fleet.victim.pid))
    quiet = [] if plan.measures else [first]
    attacked: list[_AttackWindow] = []
    reports = []
    grown: dict[str, int] = {}
    while len(attacked) < plan.windows or (
        len(attacked) < plan.windows_max and not _has_counted(attack, grown)
    ):
        if len(attacked) >= plan.windows:
            plan = replace(plan, window_s=4 * plan.window_s)
        for busy in (False, True) if plan.measures else (True,):
            window, report, lost = await fleet.window(plan, attacked=busy)
            (attacked if busy else quiet).append(window)
            missing += lost
            if report:
                reports.append(report)
        counted = await fleet.victim.ask("counters")
        grown = {
            name: n - before.get(name, 0) for name, n in counted.items() if n > before.get(name, 0)
        }
    peak.cancel()
    peak_mb = await peak
    after_mb = rss_mb({fleet.victim.pid}) or 0.0
    _judge(attack, quiet, attacked, result)
    grown_mb = peak_mb - memory_mb
    allowed_mb = memory_mb + attack.memory_mb + (grown_mb if grows_mb is None else grows_mb)
    result.add(
        attack.name,
        device_core_percent_quiet=100 * median([window.busy for window in quiet]),
        device_core_percent=100 * median([window.busy for window in attacked]),
        attacker_core_percent=100 * median([report["share"] for report in reports]),
        attempts=reports[-1]["attempts"],
        rss_before_mb=memory_mb,
        rss_peak_mb=peak_mb,
        rss_after_mb=after_mb,
        rss_allowed_mb=allowed_mb,
        counted="; ".join(f"{name}: {n:,}" for name, n in _changed_counters(grown, attack)),
    )
    if missing:
        result.problems.append(f"{attack.name}: {missing} updates did not arrive")
    if peak_mb > allowed_mb:
        result.problems.append(f"{attack.name}: {peak_mb:.0f} MB, over what the limits allow")
    for name in attack.counted:
        if name not in grown:
            result.problems.append(f"{attack.name}: nothing was counted as {name!r}")
    accepted = {
        name.removeprefix(WRONGLY_ACCEPTED) for name in grown if name.startswith(WRONGLY_ACCEPTED)
    }
    for what in sorted(accepted - set(attack.accepted)):
        result.problems.append(f"{attack.name}: accepted {what}")
    return grown_mb


def _has_counted(attack: Attack, grown: dict[str, int]) -> bool:
    return grown.keys() >= set(attack.counted)


def _judge(
    attack: Attack, quiet: list[_AttackWindow], attacked: list[_AttackWindow], result: BenchResult
) -> None:
    """Add ratios and differences of neighbouring windows, and their medians."""
    for who in ("others", "attacked"):
        pairs = [(getattr(q, who), getattr(a, who)) for q, a in zip(quiet, attacked, strict=False)]
        ratio = median([during / before for before, during in pairs])
        more_ms = median([during - before for before, during in pairs])
        result.add(
            attack.name,
            **{
                f"{who}_p99_quiet_ms": median([before for before, _ in pairs]),
                f"{who}_p99_ms": median([during for _, during in pairs]),
                f"{who}_p99_over_quiet": ratio,
                f"{who}_p99_more_ms": more_ms,
            },
        )
        if who == "others":
            held = ratio <= RATIO_MAX or more_ms < LATER_MS_MAX
            result.ratios[f"p99_over_quiet, {attack.name}"] = ratio
            result.ratios[f"p99_more_ms, {attack.name}"] = more_ms
            if attack is not NO_ATTACK:
                result.ratios["outside"] = int(result.ratios["outside"] or 0) + (not held)


_ALWAYS: Final = (
    "mesh: wants",
    "clients: messages",
    "clients: bytes",
    "mesh: dup",
)


def _changed_counters(grown: dict[str, int], attack: Attack) -> list[tuple[str, int]]:
    """Return the counters that the attack changed, the largest first."""
    found = [
        (name, n)
        for name, n in grown.items()
        if not name.startswith(_ALWAYS) or name in attack.counted
    ]
    return sorted(found, key=lambda entry: -entry[1])


async def _peak_mb(pid: int) -> float:
    """Return the highest memory of a process until cancelled."""
    peak = 0.0
    try:
        while True:
            peak = max(peak, rss_mb({pid}) or 0.0)
            await asyncio.sleep(_SAMPLE_S)
    except asyncio.CancelledError:
        return peak
