"""Implements `flockmq demo hall`.

After the story, a live demo prints its summary, and runs on while somebody watches (`cli/apps/demo/audience.py`). A
headless demo, or one that nobody watches, repeats the opening with robots that are on their own, to compare the close
calls. The exit status is 0 only if every step has happened, and no command has violated an invariant. Ctrl-C ends a
live demo with 0; other signals end it as they end the city (`cli/apps/city/command.py`).
"""

from __future__ import annotations

import asyncio
import signal
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

import orjson

from flockmq.cli.apps.demo.audience import Audience
from flockmq.cli.apps.demo.ports import HOST, HTTP_PORT_OFFSET, first_port
from flockmq.cli.apps.demo.process import (
    SignalHandler,
    exit_status,
    run_until_one_ends,
    write_line,
)
from flockmq.cli.apps.hall.fleet import FILES, HallFleet
from flockmq.cli.apps.hall.hardware import Hardware
from flockmq.cli.apps.hall.layout import DEVICES, ROBOTS
from flockmq.cli.apps.hall.narrator import Narrator
from flockmq.cli.apps.hall.referee import INVARIANTS, Referee, Violation
from flockmq.cli.apps.hall.simulation import CLOSE_M, CLOSE_MPS, Hall
from flockmq.cli.apps.hall.story import Story, get_ready, run_until
from flockmq_agent.core.config.paths import temporary_folder

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

    from flockmq.cli.apps.demo.steps import Step

HEADLESS_OPENING_S: Final = 40.0
"""The default time before the first fault in a headless run. The robots cross the walkway ten times in it."""
LIVE_OPENING_S: Final = 20.0
"""The default time before the first fault in a live demo: long enough to find one's way around the map."""


@dataclass(frozen=True, slots=True)
class HallOptions:
    """The options of `flockmq demo hall`."""

    headless: bool = False
    seconds: float | None = None
    """The time before the first fault, in which close calls are counted; None for the default."""
    json_output: bool = False
    calm: bool = False
    """Whether to leave out all chapters but the opening."""
    seed: int = 1
    port: int | None = None
    """The port of the first device; None for the first free ones."""


def demo(options: HallOptions) -> int:
    """Run the hall, and return the exit status."""
    return exit_status(lambda: asyncio.run(_Demo(options, first_port(DEVICES, options.port)).run()))


@dataclass(slots=True)
class _Demo:
    """One run of the command."""

    options: HallOptions
    port: int
    steps: list[Step] = field(default_factory=list)
    measured: dict[str, dict[str, float]] = field(default_factory=dict)
    """The close calls and the metres driven in the opening, with and without sharing."""
    referees: list[Referee] = field(default_factory=list)
    """One for each fleet that has run."""
    is_watched: bool = False
    """Whether somebody watched when the story ended."""

    @property
    def violations(self) -> list[Violation]:
        """The violations with and without sharing."""
        return [violation for referee in self.referees for violation in referee.violations]

    @property
    def opening_s(self) -> float:
        """The time in which close calls are counted."""
        return self.options.seconds or (
            HEADLESS_OPENING_S if self.options.headless else LIVE_OPENING_S
        )

    async def run(self) -> int:
        """Run the demo, print its result, and return the exit status."""
        stopped_by = SignalHandler()
        try:
            await self._with_fleet(self._play, shares=True)
            if not self.is_watched:
                await self._with_fleet(self._drive_alone, shares=False)
        except asyncio.CancelledError:
            if stopped_by.signal is None:
                raise
            if self.options.headless or stopped_by.signal != signal.SIGINT:
                return 128 + stopped_by.signal
        passed = (
            bool(self.steps) and all(step.happened for step in self.steps) and not self.violations
        )
        if self.options.json_output:
            write_line(orjson.dumps(self._result(passed=passed)).decode())
        elif stopped_by.signal is None:
            write_line(self._summary())
        return 0 if passed or stopped_by.signal is not None else 1

    async def _with_fleet(
        self,
        work: Callable[[HallFleet, Hall, Hardware], Coroutine[None, None, None]],
        *,
        shares: bool,
    ) -> None:
        with temporary_folder("flockmq-demo-") as directory:
            fleet = HallFleet(directory, self.port, shares=shares, revive=not self.options.headless)
            hall = Hall(self.options.seed)
            self.referees.append(
                Referee(hall, lambda violation: write_line(f"{violation.at_s:5.1f} s  {violation}"))
            )
            hardware = Hardware(hall, fleet.ports, self.referees[-1])
            try:
                await run_until_one_ends(work(fleet, hall, hardware), fleet.run(), hardware.run())
            finally:
                await fleet.processes.stop()

    async def _play(self, fleet: HallFleet, hall: Hall, hardware: Hardware) -> None:
        # Each device has its hardware and the starter as clients, and the first one also the narrator.
        own_clients = dict.fromkeys(DEVICES, 2) | {DEVICES[0]: 3}
        narrator, audience = Narrator(self.port), Audience(fleet, own_clients)
        story = Story(fleet, hall, narrator, self.referees[-1], self.steps)

        async def tell() -> None:
            write_line(f"Starting two cameras and three robots, with the config files in {FILES}")
            await get_ready(fleet, hall, ROBOTS[:1])
            if amqtt_port := next(filter(None, fleet.amqtt_ports.values()), 0):
                watch = f"mosquitto_sub -p {amqtt_port} -v -t 'flock/v1/#'"
                write_line(f"Each device runs amqtt, where any client sees the fleet: {watch}")
            page = f"http://{HOST}:{self.port + HTTP_PORT_OFFSET}"
            if self.options.headless or not audience.has_terminal:
                write_line(f"Open {page} to see the map.")
            else:
                await audience.wait_for_arrival(page)
                await story.introduce()
            hardware.start()
            await asyncio.gather(story.open(self.opening_s), self._measure("with_sharing", hall))
            if not self.options.calm:
                await story.play_faults()
            self.is_watched = not self.options.headless and await audience.is_present()
            if self.is_watched:
                write_line(self._summary())
                await run_until_one_ends(story.go_on(), audience.wait_for_departure())

        await run_until_one_ends(tell(), narrator.run())

    async def _drive_alone(self, fleet: HallFleet, hall: Hall, hardware: Hardware) -> None:
        write_line(
            f"Repeating the first {self.opening_s:g} s with the same people, but each robot on its own."
        )
        await get_ready(fleet, hall, ROBOTS)
        hardware.start()
        await self._measure("without_sharing", hall)

    async def _measure(self, name: str, hall: Hall) -> None:
        await run_until(hall, self.opening_s)
        driven_m = round(sum(robot.driven_m for robot in hall.robots.values()), 1)
        self.measured[name] = {"close_calls": hall.close_calls, "driven_m": driven_m}

    def _result(self, *, passed: bool) -> dict[str, Any]:
        return {
            "passed": passed,
            "seed": self.options.seed,
            "seconds": self.opening_s,
            "steps": [step._asdict() for step in self.steps],
            "violations": [violation._asdict() for violation in self.violations],
            "judged": sum(referee.checked for referee in self.referees),
            "limited": {
                name: sum(referee.limited[name] for referee in self.referees) for name in INVARIANTS
            },
            **self.measured,
        }

    def _summary(self) -> str:
        lines = [
            f"A close call is a person within {CLOSE_M:g} m ahead of a robot that is faster than {CLOSE_MPS:g} m/s."
        ]
        lines += [
            f"Close calls {name.replace('_', ' ')}: {figures['close_calls']} in {figures['driven_m']:.0f} m."
            for name, figures in self.measured.items()
        ]
        if alone_m := self.measured.get("without_sharing", {}).get("driven_m"):
            ratio = self.measured["with_sharing"]["driven_m"] / alone_m
            lines.append(
                f"With sharing, the robots drove {ratio:.2f} times as far. Alone, each crawls at blind corners."
            )
        checked = sum(referee.checked for referee in self.referees)
        lines.append(
            f"Violations of the invariants: {len(self.violations)} in {checked} judged commands."
        )
        failed = ", ".join(step.name for step in self.steps if not step.happened)
        return "\n".join(
            [
                *lines,
                f"These steps did not happen: {failed}." if failed else "All steps have succeeded.",
            ]
        )
