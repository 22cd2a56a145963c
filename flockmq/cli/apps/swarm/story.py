"""The demo's chapters. Each causes something, waits until its effect can be observed, and says so in a caption.

A step counts as having happened only by what MQTT clients have received at the rovers' amqtt (`watcher.py`). Below its
caption stand a command that subscribes to the same messages, and one of them. Each step builds on those before it, so
the story ends at the first one that fails.
"""

from __future__ import annotations

import asyncio
import math
import shutil
import time
from collections import Counter
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import orjson

from flockmq.cli.apps.demo.captions import INDENT
from flockmq.cli.apps.demo.process import run_until_one_ends, write_line
from flockmq.cli.apps.demo.scenario import FaultInjection
from flockmq.cli.apps.demo.steps import CHECK_S, Step, until
from flockmq.cli.apps.swarm.drills import perform, take_requests
from flockmq.cli.apps.swarm.layout import EAST, MODEL, ROVERS, SITE, WEST
from flockmq.cli.apps.swarm.watcher import (
    AGENTS,
    BOULDER,
    SAMPLES,
    TASKS,
    heartbeat_topic,
    model_status_topic,
    obstacle_topic,
    pose_topic,
    result_topic,
)
from flockmq_broker.api.errors import FlockmqError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from flockmq.cli.apps.demo.captions import Captions
    from flockmq.cli.apps.demo.device_messages import FaultRequested
    from flockmq.cli.apps.swarm.agents import Agents
    from flockmq.cli.apps.swarm.fleet import SwarmFleet
    from flockmq.cli.apps.swarm.layout import Ports
    from flockmq.cli.apps.swarm.watcher import Watcher

EFFECT_S: Final = 120.0
"""Timeout for the effect of a step. The slowest takes five seconds, and more under load."""
READ_S: Final = 4.0
"""How long a caption stays before the story goes on."""
FAST_MPS: Final = 0.4
"""Five rovers drive at up to 0.62 m/s."""
SLOW_MPS: Final = 0.13
"""The rocks of `hardware.py` slow one of five rovers to 0.16 m/s at most, so only the boulder explains this speed."""
AHEAD_M: Final = 1.2
"""The boulder's distance from its rover, at which the model gives 0.1 m/s."""
REPORT_S: Final = 5.0
"""The boulder is placed again after this time, since on a busy machine the rover may have passed it."""
COLUMNS: Final = 120
"""A message is cut to this width if there is no terminal."""
FIRST: Final = ROVERS[0]
"""The rover that serves the page, reports the boulder, and gets new models first."""
LAST: Final = ROVERS[-1]
KILLED: Final = "r2"
FAR: Final = ("r3", "r4", "r5")
"""The rovers that may get the boulder. If the same rover lost its agent too, the next one would catch up with it."""
BOULDER_OPERATIONS: Final = f"local/flockmq/obstacle/{BOULDER}"
EDITED: Final = "If you have changed the swarm's files, `flockmq swarm run` runs them without the demo's script."
INVITATION: Final = (
    'The demo keeps running. Try "Kill a device" or "Cut the network" at the top of the dashboard.'
)


class StepFailedError(FlockmqError):
    """A step has not happened in time, or a message lacks what the story needs."""


class Story:
    """Plays the chapters.

    Args:
        fleet: The devices.
        agents: The agents.
        watcher: Publishes operations, and receives their effects.
        captions: Shows the captions.
        ports: The ports of each rover.
    """

    def __init__(
        self,
        fleet: SwarmFleet,
        agents: Agents,
        watcher: Watcher,
        captions: Captions,
        ports: Mapping[str, Ports],
    ) -> None:
        self._fleet = fleet
        self._agents = agents
        self._watcher = watcher
        self._captions = captions
        self._ports = ports
        self._began_s = time.monotonic()
        self._driver_of: dict[str, str] = {}
        """By rover: the agent of `agent.py`, as DEVICE/NAME."""
        self.steps: list[Step] = []
        """The steps so far. Only the last one can have failed."""

    async def open(self) -> None:
        """Wait until the rovers drive, and show their heartbeats. The first model must have been published.

        Raises:
            StepFailedError: A step has not happened.
        """
        await self._expect(
            "rovers-drive",
            lambda: (
                all(self._speed(rover, "1") for rover in ROVERS)
                and self._find_drivers()
                and self._know_drivers(ROVERS)
            ),
            f'It needs the site "{SITE}", agents that send heartbeats and poses, '
            f'and a speed above 0 from the model "{MODEL}".',
        )
        self._began_s = time.monotonic()
        await self._tell(
            "Five rovers drive among rocks. Each has an agent, a broker and a TFLite model.",
            FIRST,
            result_topic(FIRST),
            fields=("outputs",),
        )
        await self._expect(
            "heartbeats-arrive",
            lambda: all(
                self._watcher.value(at, heartbeat_topic(of)) for at in ROVERS for of in ROVERS
            ),
        )
        await self._tell(
            f"There is no central broker. The heartbeats of {LAST} reach {FIRST} through r3.",
            FIRST,
            heartbeat_topic("+"),
            example=heartbeat_topic(LAST),
            fields=("uptime_s", "links"),
        )

    async def play_faults(self) -> None:
        """Play the chapters after the opening.

        Raises:
            StepFailedError: A step has not happened.
            DeviceCommandError: The new model could not be published.
        """
        for chapter in (self._report_boulder, self._kill_agent, self._partition, self._roll_out):
            await self._perform_drills()
            await chapter()

    async def go_on(self) -> None:
        """Do what the page's buttons ask for, until cancelled."""
        while True:
            self._say(INVITATION, FIRST, AGENTS)
            while self._fleet.processes.drills.empty():  # noqa: ASYNC110 - `_perform_drills` takes the requests
                await asyncio.sleep(CHECK_S)
            await self._perform_drills()

    # Chapters.

    async def _report_boulder(self) -> None:
        def fastest() -> str:
            return max(FAR, key=self._speed)

        await self._expect("rover-is-fast", lambda: self._speed(fastest()) > FAST_MPS)
        rover = fastest()
        before_mps = self._speed(rover)
        await run_until_one_ends(
            self._expect(
                "rock-slows-rover",
                lambda: (
                    self._watcher.value(rover, obstacle_topic(FIRST, BOULDER))
                    and self._speed(rover) < SLOW_MPS
                ),
            ),
            self._place_boulder_before(rover),
        )
        await self._tell(
            f"{FIRST} reports a boulder in the path of {rover}.",
            rover,
            obstacle_topic(FIRST, "+"),
            example=obstacle_topic(FIRST, BOULDER),
            fields=("kind", "state", "x_m", "y_m"),
        )
        await self._tell(
            f"{rover} has not seen the boulder, but slows from {before_mps:.2f} to {self._speed(rover):.2f} m/s.",
            rover,
            result_topic(rover),
            fields=("outputs",),
        )
        self._watcher.send(FIRST, f"{BOULDER_OPERATIONS}/remove")
        await self._expect("rover-drives-on", lambda: self._speed(rover) > SLOW_MPS)

    async def _place_boulder_before(self, rover: str) -> None:
        while True:
            if pose := self._watcher.value(rover, pose_topic(rover)):
                x_m, y_m, heading_rad = (
                    _number(pose, name, "the pose", rover) for name in ("x_m", "y_m", "heading_rad")
                )
                x_m = round(x_m + AHEAD_M * math.cos(heading_rad), 2)
                y_m = round(y_m + AHEAD_M * math.sin(heading_rad), 2)
                report = orjson.dumps({"kind": "rock", "x_m": x_m, "y_m": y_m})
                self._watcher.send(FIRST, f"{BOULDER_OPERATIONS}/report", report.decode())
            await asyncio.sleep(REPORT_S)

    async def _kill_agent(self) -> None:
        others = {self._driver_of[rover] for rover in ROVERS if rover != KILLED}
        async with self._agents.killed(KILLED):
            self._say(f"The agent of {KILLED} is killed with SIGKILL.", FIRST, AGENTS)
            await self._expect(
                "agent-is-lost", lambda: all(self._drivers(rover) == others for rover in ROVERS)
            )
            await self._tell(
                "After five seconds without its heartbeat, all rovers count it as lost.",
                LAST,
                AGENTS,
            )
        await self._expect("agent-returns", lambda: self._know_drivers(ROVERS))

    async def _partition(self) -> None:
        send = self._watcher.send
        send(FIRST, f"{SAMPLES}/set", "0")  # in case that the reader has added some
        send(FIRST, f"{TASKS}/remove", "charge")
        send(FIRST, f"{TASKS}/add", "dig")
        await self._expect("task-is-shared", lambda: self._have(ROVERS, 0, "dig"))

        await self._fleet.processes.cut(EAST)
        self._say(
            'The agent is back, and the swarm has the task "dig". Now r4 and r5 are cut off.',
            LAST,
            AGENTS,
        )
        await self._expect(
            "network-splits", lambda: self._know_drivers(WEST) and self._know_drivers(EAST)
        )
        send(FIRST, f"{SAMPLES}/add", '{"amount": 4, "id": "west"}')  # a repeated id counts once
        send(FIRST, f"{TASKS}/remove", "dig")
        send(LAST, f"{SAMPLES}/add", '{"amount": 7, "id": "east"}')
        send(LAST, f"{TASKS}/add", "charge")
        await self._expect(
            "both-sides-change",
            lambda: self._have(WEST, 4) and self._have(EAST, 7, "charge", "dig"),
        )
        await self._tell(
            'r1, r2 and r3 collect 4 samples, and finish "dig".', FIRST, SAMPLES, TASKS
        )
        await self._tell('r4 and r5 collect 7 samples, and add "charge".', LAST, SAMPLES, TASKS)

        await self._fleet.processes.heal()
        await self._expect(
            "state-converges",
            lambda: self._know_drivers(ROVERS) and self._have(ROVERS, 11, "charge"),
        )
        await self._tell(
            'The network heals. All five rovers converge on 11 samples and the task "charge".',
            LAST,
            SAMPLES,
            TASKS,
        )
        await self._expect("rovers-stop", lambda: all(map(self._is_done, ROVERS)))

    async def _roll_out(self) -> None:
        def has_moved(rover: str) -> bool:
            return bool(self._watcher.value(rover, pose_topic(rover)) != poses[rover])

        await self._tell(
            "The rovers have reached the model's goal of 10 samples, so they stop. An operator publishes version 2.",
            LAST,
            result_topic(LAST),
            fields=("version", "outputs"),
        )
        poses = {rover: self._watcher.value(rover, pose_topic(rover)) for rover in ROVERS}
        await self._fleet.publish("2")
        await self._expect(
            "new-model-runs",
            lambda: all(
                self._running(rover) == "2" and self._speed(rover, "2") and has_moved(rover)
                for rover in ROVERS
            ),
        )
        await self._tell(
            "All rovers have fetched and tested version 2. Its goal is 20 samples, so they resume.",
            FIRST,
            model_status_topic("+"),
            example=model_status_topic(LAST),
            fields=("state", "running"),
        )

    async def _perform_drills(self) -> None:
        for request in take_requests(self._fleet):
            await perform(request, self._fleet, partial(self._say_about, request))
            await asyncio.sleep(READ_S)

    def _say_about(self, request: FaultRequested, text: str) -> None:
        kills_first = (request.drill, request.subject) == (FaultInjection.KILL, FIRST)
        self._say(text, LAST if kills_first else FIRST, AGENTS)

    # What the clients have received.

    def _result(self, rover: str) -> Any:
        return self._watcher.value(rover, result_topic(rover))

    def _speed(self, rover: str, version: str = "") -> float:
        """Return a rover's newest speed; 0 if there is none, or if it is not from the version that is named."""
        result = self._result(rover)
        if not result or version not in {"", result["version"]}:
            return 0.0
        return round(self._output(rover, "speed"), 3)

    def _output(self, rover: str, name: str) -> float:
        return _number(self._result(rover).get("outputs"), name, "the model's outputs", rover)

    def _is_done(self, rover: str) -> bool:
        return not self._speed(rover) and round(self._output(rover, "done")) == 1

    def _running(self, rover: str) -> str:
        """Return the version that a rover runs, as far as the first rover knows."""
        return str((self._watcher.value(FIRST, model_status_topic(rover)) or {}).get("running"))

    def _living_agents(self, rover: str) -> list[str]:
        agents = self._watcher.value(rover, AGENTS) or {}
        return [name for name, state in agents.items() if state == "up"]

    def _find_drivers(self) -> bool:
        """Note each rover's agent, and return whether all have one. Of several, it has the most common name."""
        agents = [agent.split("/") for agent in self._living_agents(FIRST)]
        uses = Counter(name for _, name in agents)
        agents.sort(key=lambda agent: uses[agent[1]])
        self._driver_of = {rover: f"{rover}/{name}" for rover, name in agents if rover in ROVERS}
        return len(self._driver_of) == len(ROVERS)

    def _drivers(self, rover: str) -> set[str]:
        """Return the swarm's agents that a rover knows to be alive. The reader may have started further ones."""
        return set(self._living_agents(rover)).intersection(self._driver_of.values())

    def _know_drivers(self, rovers: tuple[str, ...]) -> bool:
        """Return whether these rovers know each other's agents to be alive, and no others."""
        expected_drivers = {self._driver_of[rover] for rover in rovers}
        return all(self._drivers(rover) == expected_drivers for rover in rovers)

    def _have(self, rovers: Iterable[str], samples: int, *tasks: str) -> bool:
        """Return whether these rovers have this count, and exactly these of the story's two tasks."""
        return all(
            self._watcher.value(rover, SAMPLES) == samples
            and {"charge", "dig"}.intersection(self._watcher.value(rover, TASKS) or ())
            == set(tasks)
            for rover in rovers
        )

    # Steps and captions.

    async def _expect(self, name: str, condition: Callable[[], object], hint: str = EDITED) -> None:
        """Wait for the effect of a step, and record the step. The hint is shown if it fails."""
        began_s = time.monotonic()
        happened = await until(condition, EFFECT_S)
        self.steps.append(Step(name, happened, round(time.monotonic() - began_s, 1)))
        if not happened:
            raise StepFailedError(f'The step "{name}" did not happen within {EFFECT_S:g} s. {hint}')

    async def _tell(
        self, text: str, rover: str, *topics: str, example: str = "", fields: tuple[str, ...] = ()
    ) -> None:
        """Say something, print the newest message of each topic, and leave time to read it.

        Args:
            text: The caption.
            rover: The rover at which the messages have arrived.
            topics: Their topics, or a filter.
            example: The topic to print in place of a filter.
            fields: The fields to print of a long payload.
        """
        self._say(text, rover, *topics)
        width = shutil.get_terminal_size((COLUMNS, 0)).columns
        for topic in (example,) if example else topics:
            line = f"{INDENT}{topic} {_excerpt(self._watcher.value(rover, topic), fields)}"
            write_line(line if len(line) <= width else f"{line[: width - 1]}…")
        await asyncio.sleep(READ_S)

    def _say(self, text: str, rover: str, *topics: str) -> None:
        time_s = time.monotonic() - self._began_s
        self._captions.show(time_s, text, self._ports[rover].amqtt, *topics)


def _number(fields: Any, name: str, what: str, rover: str) -> float:
    """Return a field's number, or the first of its tensor. Raises StepFailedError, since users edit the swarm."""
    value = fields.get(name) if isinstance(fields, dict) else None
    while isinstance(value, list) and value:
        value = value[0]
    if not isinstance(value, int | float):
        raise StepFailedError(
            f'The demo needs a number "{name}" in {what}, but {rover} has {_excerpt(fields, ()):.200}.'
        )
    return float(value)


def _excerpt(payload: Any, fields: tuple[str, ...]) -> str:
    """Return a payload as JSON. If fields are named, an ellipsis stands for all others."""
    if not fields:
        return orjson.dumps(payload).decode()
    return orjson.dumps({name: payload[name] for name in fields}).decode()[:-1] + ",…}"
