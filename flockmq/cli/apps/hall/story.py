"""The demo's chapters. Each causes something, waits until its effect can be observed, and says so in a caption.

A step counts as having happened only by what the drives received, what an MQTT client overheard, or what the devices
reported. A step that does not happen in time is said to have failed, and the story goes on.
"""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Final

from flockmq.cli.apps.demo.fleet.device_process import DeviceCommandError
from flockmq.cli.apps.demo.scenario import FaultInjection
from flockmq.cli.apps.demo.steps import Step, until
from flockmq.cli.apps.hall.fleet import MODEL
from flockmq.cli.apps.hall.hardware import speed_topic
from flockmq.cli.apps.hall.layout import CAMERAS, ROBOTS, SITE
from flockmq.cli.apps.hall.narrator import MODEL_STATUSES
from flockmq.cli.apps.hall.policy import FALLBACK_MPS, TOP_MPS
from flockmq_broker.api.errors import FlockmqError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from flockmq.cli.apps.hall.fleet import HallFleet
    from flockmq.cli.apps.hall.narrator import Narrator
    from flockmq.cli.apps.hall.referee import Referee
    from flockmq.cli.apps.hall.simulation import Hall

FAST_MPS: Final = 1.3
SLOW_MPS: Final = 1.1
"""A robot has been slowed down if it has fallen below FAST_MPS, and its command is below this."""
START_S: Final = 120.0
"""Timeout for the first commands. They take a few seconds on two cores, and more under load."""
EFFECT_S: Final = 120.0
"""Timeout for the effect of a step. A robot may need half a minute to come to a corner, and more under load."""
READ_S: Final = 4.0
"""How long a caption stays before the next chapter begins."""
INTRODUCTION_S: Final = 6.0
"""The time for a browser to draw the map, and for its user to read the first caption."""
MOMENT_S: Final = 10.0
"""How long a chapter waits for a telling moment, before it begins anyway."""
KILLED: Final = "robot-2"
KILLED_CAMERA: Final = "camera-2"
CUT_OFF: Final = ("camera-2", "robot-3")
"""The devices on one side of the network partition. Each side lacks a camera."""
OBJECTS: Final = f"local/flockmq/floor/{SITE}/objects"
INVITATION: Final = 'Try "Kill a device" or "Cut the network" at the top of the dashboard.'


def _follow_models(hall: Hall, robots: Iterable[str] = ROBOTS) -> bool:
    """Return whether these robots' drives have commands that only a model with full evidence gives."""
    return all(hall.robots[name].command_mps > FALLBACK_MPS for name in robots)


async def get_ready(fleet: HallFleet, hall: Hall, publish_at: Iterable[str]) -> None:
    """Publish the hall and the first version through these devices, and wait until it commands all robots.

    Raises:
        DeviceCommandError: That takes too long.
    """
    await fleet.wait_until_ready()
    for device in publish_at:
        await fleet.set_hall(device)
        await fleet.publish("1", device)
    # A robot stands until its first result with full evidence. No model of the hall commands 0.
    if not await until(lambda: all(robot.command_mps for robot in hall.robots.values()), START_S):
        late = ", ".join(name for name, robot in hall.robots.items() if not robot.command_mps)
        raise DeviceCommandError(
            f"the model did not command {late} within {START_S:g} s; the machine may be too busy"
        )


async def run_until(hall: Hall, time_s: float) -> None:
    """Wait until the hall's time has reached a value."""
    await until(lambda: hall.time_s >= time_s, time_s + EFFECT_S)


class Story:
    """Plays the chapters in a hall whose time runs.

    Args:
        fleet: The devices.
        hall: The simulation.
        narrator: Shows the captions.
        referee: Knows which robots have unwatched ground ahead.
        steps: Receives each step.
    """

    def __init__(
        self, fleet: HallFleet, hall: Hall, narrator: Narrator, referee: Referee, steps: list[Step]
    ) -> None:
        self._fleet = fleet
        self._hall = hall
        self._narrator = narrator
        self._referee = referee
        self._steps = steps
        self._were_fast: set[str] = set()
        """The robots that have been fast, and have seen nobody near since."""
        self._is_over = False

    async def introduce(self) -> None:
        """Say where to look, and leave time to find it. Call this before the hall's time runs."""
        self._say(
            "The robots are about to start. Watch their speed at the corners, where shelves hide people from them.",
            speed_topic("+"),
        )
        await asyncio.sleep(INTRODUCTION_S)

    async def open(self, until_s: float) -> None:
        """Show robots that slow down for people whom they cannot see, until the hall's time has reached a value."""
        self._say("Three robots drive among people. Each knows what all five devices see.", OBJECTS)
        await self._expect("slows-for-hidden-person", self._tell_of_hidden_person)
        while self._hall.time_s + 2 * READ_S < until_s:
            await self._point_out(until_s - self._hall.time_s - 2 * READ_S)

    async def play_faults(self) -> None:
        """Play the other chapters. Between them, carry out what operators have asked for on the page."""
        for name, chapter in (
            ("device-returns", self._kill),
            ("camera-returns", self._kill_camera),
            ("network-heals", self._split),
            ("better-model-runs", self._roll_out),
            ("bad-model-is-refused", self._refuse),
            ("bad-model-is-withdrawn", self._withdraw),
        ):
            try:
                await chapter()
            except FlockmqError as error:  # such as a device that the user has killed meanwhile
                self._fail(name, str(error), 0.0)
            await asyncio.sleep(READ_S)
            await self._perform_drills()

    async def go_on(self) -> None:
        """Point out hidden people, and carry out what operators ask for, until cancelled."""
        self._is_over = True
        self._say(f"The robots keep driving. {INVITATION}", OBJECTS)
        while True:
            await self._point_out(EFFECT_S)

    async def _point_out(self, timeout_s: float) -> None:
        """Leave the caption for READ_S. Then tell of the next hidden person, or carry out an operator's request."""
        await asyncio.sleep(READ_S)
        self._were_fast.clear()
        drills = self._fleet.processes.drills
        await until(lambda: not drills.empty() or self._tell_of_hidden_person(), timeout_s)
        await self._perform_drills()

    def _tell_of_hidden_person(self) -> bool:
        """Say so, and return true, if a robot has just slowed down for somebody whom only other devices see."""
        for name, robot in self._hall.robots.items():
            witness = self._hall.hidden_witness(name)
            if robot.speed_mps > FAST_MPS:
                self._were_fast.add(name)
            elif witness is None or not _follow_models(self._hall, [name]):
                self._were_fast.discard(name)
            elif name in self._were_fast and robot.command_mps < SLOW_MPS:
                text = f"{name} slows down for a person behind a shelf. It sees nobody, but {witness} does."
                self._say(f"{text} {INVITATION}" if self._is_over else text, speed_topic(name))
                return True
        return False

    async def _kill(self) -> None:
        heard, others = self._narrator.speeds, [name for name in ROBOTS if name != KILLED]
        self._say(
            f"{KILLED}'s computer crashes. That robot stops, and the others keep moving.",
            speed_topic("+"),
        )
        self._fleet.kill(KILLED)
        heard.pop(KILLED, None)
        if await self._expect(
            "neighbours-publish-fallback",
            lambda: heard.get(KILLED) == b"0.0" and _follow_models(self._hall, others),
        ):
            self._say(
                f"Its neighbours have published the safest command of {KILLED} for it, which is 0.",
                speed_topic(KILLED),
            )
        await asyncio.sleep(READ_S)
        self._fleet.restart(KILLED)
        if await self._expect("device-returns", lambda: _follow_models(self._hall, [KILLED])):
            self._say(f"{KILLED} has restarted and is moving again.", speed_topic(KILLED))

    async def _kill_camera(self) -> None:
        # The worst moment is when a robot depends on the camera for a person.
        await until(lambda: KILLED_CAMERA in map(self._hall.hidden_witness, ROBOTS), MOMENT_S)
        text = f"{KILLED_CAMERA} crashes. It was watching the east aisle, so robots will crawl there, and only there."
        self._say(text, speed_topic("+"))
        self._fleet.kill(KILLED_CAMERA)
        await asyncio.sleep(READ_S)
        await self._expect("crawls-at-unwatched-corner", self._tell_of_corner)
        await self._expect("others-keep-full-speed", lambda: bool(self._at_full_speed()))
        await asyncio.sleep(READ_S)
        self._fleet.restart(KILLED_CAMERA)
        if await self._expect("camera-returns", self._has_recovered()):
            self._say(
                f"{KILLED_CAMERA} is back, and each robot has reached full speed again.",
                speed_topic("+"),
            )

    async def _split(self) -> None:
        text = f"The network splits: {' and '.join(CUT_OFF)} are cut off. Each robot loses the camera of one aisle."
        self._say(text, speed_topic("+"))
        try:
            await self._fleet.processes.cut(CUT_OFF)
            await asyncio.sleep(READ_S)
            await self._expect("robots-crawl", self._tell_of_corner)
            await asyncio.sleep(READ_S)
        finally:
            await self._fleet.processes.heal()
        if await self._expect("network-heals", self._has_recovered()):
            self._say(
                "The network has healed, and each robot has reached full speed again.",
                speed_topic("+"),
            )

    def _tell_of_corner(self) -> bool:
        """Say so, and return true, if a robot crawls towards ground that nobody watches for it."""
        for name in sorted(self._referee.blind):
            if 0 < self._hall.robots[name].command_mps <= FALLBACK_MPS:
                text = f"{name} crawls until it can see round the corner. On watched ground, robots keep moving."
                self._say(text, speed_topic("+"))
                return True
        return False

    def _at_full_speed(self) -> set[str]:
        return {name for name, robot in self._hall.robots.items() if robot.command_mps >= TOP_MPS}

    def _has_recovered(self) -> Callable[[], bool]:
        """Return the condition that each robot has heard both cameras from now on, and has then had full speed."""
        began_s, heard, waiting = time.monotonic(), self._referee.timeline.received_s, set(ROBOTS)

        def has_recovered() -> bool:
            for name in self._at_full_speed():
                if all(
                    camera in heard[name] and heard[name][camera][-1] > began_s
                    for camera in CAMERAS
                ):
                    waiting.discard(name)
            return not waiting

        return has_recovered

    async def _roll_out(self) -> None:
        self._say(
            "An operator publishes version 2 of the model, which looks where people are going.",
            MODEL_STATUSES,
        )
        self._referee.versions.add("2")
        await self._fleet.publish("2")
        if await self._expect("better-model-runs", lambda: self._all_run("2")):
            await asyncio.sleep(READ_S)
            self._say(
                "All robots have switched to version 2. They do not wait for people who walk away.",
                MODEL_STATUSES,
            )

    async def _refuse(self) -> None:
        statuses = self._narrator.statuses

        def all_refuse() -> bool:
            refusing = {
                name for name, s in statuses.items() if (s.version, s.state) == ("3", "failed")
            }
            return (
                refusing == set(ROBOTS)
                and "3" not in self._fleet.versions_run
                and self._all_run("2")
            )

        self._say(
            "An operator publishes version 3, whose sign error would drive robots into people.",
            MODEL_STATUSES,
        )
        await self._fleet.publish("3")
        if await self._expect("bad-model-is-refused", all_refuse):
            await asyncio.sleep(READ_S)
            reason = statuses[ROBOTS[0]].reason
            self._say(
                f"Every robot has refused version 3, and keeps version 2: {reason}", MODEL_STATUSES
            )

    async def _withdraw(self) -> None:
        statuses = self._narrator.statuses

        def all_are_well() -> bool:
            states = {name: (status.version, status.state) for name, status in statuses.items()}
            return states == dict.fromkeys(ROBOTS, ("2", "active"))

        await self._fleet.operate(ROBOTS[0], "model", "rollback", MODEL, "--to", "2")
        if await self._expect("bad-model-is-withdrawn", all_are_well):
            self._say(
                "The operator has withdrawn version 3 by a rollback, and all is well again.",
                MODEL_STATUSES,
            )

    def _all_run(self, version: str) -> bool:
        running = {robot: models.get(MODEL) for robot, models in self._fleet.versions.items()}
        return running == dict.fromkeys(ROBOTS, version) and _follow_models(self._hall)

    async def _perform_drills(self) -> None:
        drills = self._fleet.processes.drills
        # A double click counts once.
        for request in dict.fromkeys(drills.get_nowait() for _ in range(drills.qsize())):
            try:
                match request.drill:
                    case FaultInjection.KILL:
                        self._say(
                            f"An operator kills {request.subject}. It will start again.",
                            speed_topic("+"),
                        )
                        self._fleet.processes.crash(request.subject)
                    case FaultInjection.CUT:
                        step_count = len(self._steps)
                        await self._split()
                        del self._steps[step_count:]  # a request is no step of the story
            except FlockmqError as error:
                self._say(f'The request "{request.drill}" has failed: {error}', OBJECTS)

    async def _expect(self, name: str, condition: Callable[[], bool]) -> bool:
        """Wait for the effect of a step, record the step, and return whether it happened."""
        began_s = self._hall.time_s
        if not await until(condition, EFFECT_S):
            self._fail(name, f"it did not happen within {EFFECT_S:g} s", EFFECT_S)
            return False
        self._steps.append(Step(name, happened=True, after_s=round(self._hall.time_s - began_s, 1)))
        return True

    def _fail(self, name: str, reason: str, after_s: float) -> None:
        self._steps.append(Step(name, happened=False, after_s=after_s))
        self._say(f'The step "{name}" has failed: {reason}', speed_topic("+"))

    def _say(self, text: str, topic: str) -> None:
        self._narrator.say(self._hall.time_s, text, topic)
