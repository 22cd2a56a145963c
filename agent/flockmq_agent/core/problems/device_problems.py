"""Combines a device's own problems with the problems of its fleet."""

from __future__ import annotations

import os
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import msgspec

from flockmq_agent.contract.catch_up import CATCH_UP_S
from flockmq_agent.contract.payloads.problem import (
    BAD,
    CATCH_UP,
    MOTORS,
    NO_PERMIT,
    PROBLEMS_SENT_MAX,
    UNCONFIRMED_STOP,
    Problem,
)
from flockmq_agent.core.config.swarm_folder import config_files
from flockmq_agent.core.problems.disagreement import some_of
from flockmq_agent.core.problems.fleet_problems import fleet_problems
from flockmq_agent.core.problems.lost_agent import LostAgentFolding
from flockmq_agent.core.problems.overload import blame_cpu, overload_problems
from flockmq_agent.core.problems.own_problems import own_problems
from flockmq_agent.core.problems.problem_list import ProblemList
from flockmq_agent.core.reports.fields import DeviceReport
from flockmq_agent.core.reports.process_usage import IDLE, LoopLoad
from flockmq_broker.api.security import OF_OTHER_FLEET

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from flockmq_agent.core.problems.finding import ProblemFinding
    from flockmq_agent.world.reducer import World


class DeviceProblems:
    """Tracks the problems of one device and of its fleet.

    Args:
        world: The device's world.
        clock: Returns monotonic time in nanoseconds.
        has_swarm_folder: Whether the device also reads a swarm's rover.toml, which the remedies then name.
    """

    def __init__(
        self,
        world: World,
        clock: Callable[[], int] | None = None,
        *,
        has_swarm_folder: bool = False,
    ) -> None:
        self._world = world
        self._clock = clock or time.monotonic_ns
        self._list = ProblemList()
        self._lost_agents = LostAgentFolding()
        self._config_files = config_files(has_swarm_folder=has_swarm_folder)
        self._fleet: set[str] = set()
        """The devices that the world knew at the last check. One that it no longer knows has been retired."""
        self._retired: set[str] = set()
        """The retired devices whose mDNS announcements have not expired yet. A dead device cannot withdraw its own."""
        self._last_neighbours: set[str] = set()
        """The neighbours of the last check that found a link, except those that have been retired since."""
        self.now: tuple[Problem, ...] = ()
        """All problems at the last check, worst first."""
        self._own: frozenset[tuple[str, str, str]] = frozenset()
        """Keys of the problems that only this device can detect."""

    def update(
        self,
        report: dict[str, Any],
        of_parts: Iterable[ProblemFinding] = (),
        load: LoopLoad = IDLE,
        *,
        lags: bool = False,
    ) -> tuple[Problem, ...]:
        """Check for problems and return them, worst first, including those that parts report in `of_parts`."""
        fields = msgspec.convert(report, DeviceReport)
        world, now_ns = self._world.snapshot(), self._clock()
        states = world.states(now_ns)
        neighbours = {link.name for link in fields.links if link.established}
        retired, self._fleet = self._fleet - states.keys(), set(states)
        self._last_neighbours = (neighbours or self._last_neighbours) - retired
        announced = {name for name, device in fields.known.items() if device.source == "mdns"}
        self._retired = ((self._retired | retired) & announced) - self._fleet
        # Another fleet may run any release. Those before 0.16.0 announce no fleet, so only a handshake reveals them.
        strangers = {name for name in announced if fields.dial_failures.get(name) in OF_OTHER_FLEET}
        fields = _without_devices(fields, self._retired | (strangers - self._fleet))
        own = own_problems(fields, states, was_linked=bool(self._last_neighbours))
        of_parts = tuple(of_parts)
        # A sensor that names its own fault knows the remedy better than its state can tell.
        explained_sensors = {finding.key for finding in of_parts if finding.kind == "sensor"}
        own = (finding for finding in own if finding.key not in explained_sensors)
        own_findings = *own, *overload_problems(fields, load, lags=lags), *of_parts
        named = [self._localise(finding) for finding in own_findings]
        named = self._lost_agents.fold(_blame_inputs(named), fields.worker, now_ns / 1e9)
        self._own = frozenset((finding.kind, finding.device, finding.about) for finding in named)
        findings = blame_cpu([*fleet_problems(world, now_ns, without=world.device), *named])
        explained = [_blame_path(finding, fields) for finding in findings]
        problems = self._list.update(explained, now_ns / 1e9)
        self.now = _robots_first(problems, lone_device="" if neighbours else world.device)
        return self.now

    def _localise(self, finding: ProblemFinding) -> ProblemFinding:
        """Fill in this device's name, and the files in which its user configures it."""
        return finding._replace(
            device=finding.device or self._world.device,
            what=finding.what.replace("device.toml", self._config_files),
            do=finding.do.replace("device.toml", self._config_files),
        )

    def to_publish(self) -> tuple[Problem, ...]:
        """Return the problems that other devices cannot detect, for this device's resources message."""
        own = (
            problem
            for problem in self.now
            if (problem.kind, problem.device, problem.about) in self._own
        )
        # Others would show an ordinary catch-up for seconds after its end.
        lasting = (
            problem for problem in own if problem.kind != CATCH_UP or problem.for_s > CATCH_UP_S
        )
        return tuple(lasting)[:PROBLEMS_SENT_MAX]


def _without_devices(report: DeviceReport, names: set[str]) -> DeviceReport:
    """Return a report as if these devices were neither known nor dialled."""
    return msgspec.structs.replace(
        report,
        known={name: device for name, device in report.known.items() if name not in names},
        dial_failures={
            name: why for name, why in report.dial_failures.items() if name not in names
        },
    )


def _blame_inputs(findings: list[ProblemFinding]) -> list[ProblemFinding]:
    """List a model's lack of results at once if the motors have stopped on a fault, since it is the likely cause."""
    if not any(finding.kind == MOTORS and finding.level == BAD for finding in findings):
        return findings
    return [
        finding._replace(level=BAD, after_s=0.0)
        if (finding.kind, finding.about) == ("model", "results")
        else finding
        for finding in findings
    ]


def _robots_first(problems: tuple[Problem, ...], lone_device: str) -> tuple[Problem, ...]:
    """Put what lost devices mean for a robot before those devices: it may not have stopped, or cannot get a permit."""
    if not problems or problems[0].kind not in {"alone", "device", "devices", "split"}:
        return problems

    def is_first(problem: Problem) -> bool:
        subject = problem.kind, problem.about
        return subject == UNCONFIRMED_STOP or (subject, problem.device) == (NO_PERMIT, lone_device)

    return tuple(sorted(problems, key=is_first, reverse=True))


def _blame_path(finding: ProblemFinding, report: DeviceReport) -> ProblemFinding:
    """Correct the advice for devices that only seem lost, because their path drops large packets or TCP."""
    if finding.kind == "device" and finding.device in report.black_holes:
        return finding._replace(do="correct the MTU of the path to it")
    if finding.kind == "alone" or (finding.kind, finding.what) == ("device", "is lost"):
        heard = [
            name
            for name, why_not in report.datagrams.origins.items()
            if not why_not and (finding.kind == "alone" or name == finding.device)
        ]
        if heard:
            do = f"allow TCP between this device and {some_of(heard)} in the firewalls; datagrams still arrive"
            return finding._replace(do=do)
    return finding


def free_fraction(folder: str) -> float | None:
    """Return the free fraction of the disk that holds a folder; None if it is unknown."""
    with suppress(OSError):
        disk = os.statvfs(folder)
        return disk.f_bavail / disk.f_blocks if disk.f_blocks else None
    return None
