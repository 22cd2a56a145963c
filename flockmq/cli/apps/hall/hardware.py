"""The sensors and drives of the simulated hall. Each is an MQTT client of its own device, as real ones would be.

A sensor publishes its scans, and a robot's odometry its pose. A drive obeys the number on its speed topic, and stops
when its connection ends. The clients connect again until their device is back. They tell the referee what they have
sent and received.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import time
from functools import partial
from typing import TYPE_CHECKING, Final

import orjson

from flockmq.cli.apps.demo.clients import keep_connected
from flockmq.cli.apps.demo.process import run_until_one_ends
from flockmq.cli.apps.hall.layout import SITE
from flockmq.cli.apps.hall.timeline import Scan
from flockmq_broker.api.topics import topic_names

if TYPE_CHECKING:
    from collections.abc import Mapping

    import aiomqtt

    from flockmq.cli.apps.hall.referee import Referee
    from flockmq.cli.apps.hall.simulation import Hall

SCAN_S: Final = 0.1
STEP_S: Final = 0.02
"""The simulation's time step. A robot moves at most 3 cm in it."""
ECHO_TOPIC: Final = "local/demo/echo"
"""A sensor measures its device's lag on this topic (`timeline.py`)."""
_REPORTS: Final = f"flock/v1/{SITE}/tracks/"


def speed_topic(robot: str) -> str:
    """Return the topic of a robot's command, as in its device.toml."""
    return f"robots/{robot}/speed"


class Hardware:
    """Connects a simulated hall to its devices. The hall stands still until `start` is called.

    Args:
        hall: The simulation.
        ports: The plain port of each device.
        referee: Checks the commands.
    """

    def __init__(self, hall: Hall, ports: Mapping[str, int], referee: Referee) -> None:
        self._referee, self._timeline = referee, referee.timeline
        self._hall = hall
        self._ports = ports
        self._started_s: float | None = None

    async def run(self) -> None:
        """Run all sensors and drives until cancelled."""
        await run_until_one_ends(
            *(
                keep_connected(
                    port, "hardware", partial(self._obey, name), partial(self._sense, name)
                )
                for name, port in self._ports.items()
            )
        )

    def start(self) -> None:
        """Let the hall's time follow the clock."""
        self._started_s = asyncio.get_running_loop().time()

    def _catch_up(self) -> None:
        if self._started_s is not None:
            time_s = asyncio.get_running_loop().time() - self._started_s
            while self._hall.time_s + STEP_S <= time_s:
                self._hall.advance(STEP_S)

    async def _sense(self, device: str, client: aiomqtt.Client) -> None:
        robot = self._hall.robots.get(device)
        pose_topic = topic_names.sensor_topic(site=SITE, device=device, name="pose")
        scan_topic = f"local/flockmq/scan/{'lidar' if robot else 'detector'}"
        while True:
            self._catch_up()
            scan = orjson.dumps(self._hall.scan(device))
            now_s, view = time.monotonic(), self._hall.view(device)
            self._timeline.scans[device].append(Scan(now_s, view, self._hall.detected[device]))
            if robot:
                x, y, heading = (round(coordinate, 3) for coordinate in robot.pose)
                pose = {"x_m": x, "y_m": y, "heading_rad": heading, "battery": 80}
                await client.publish(pose_topic, orjson.dumps(pose))
            await client.publish(scan_topic, scan)
            await client.publish(ECHO_TOPIC, repr(now_s))
            await asyncio.sleep(SCAN_S)

    async def _obey(self, device: str, client: aiomqtt.Client) -> None:
        """Pass commands to the drive until the connection ends. A camera has no drive, and gets none."""
        robot = self._hall.robots.get(device)
        topics = (
            [speed_topic(device), f"{_REPORTS}+/lidar", f"{_REPORTS}+/detector"] if robot else []
        )
        self._timeline.on_echo(device, time.monotonic(), time.monotonic())
        try:
            await client.subscribe([(topic, 0) for topic in (ECHO_TOPIC, *topics)])
            async for message in client.messages:
                # Like a real drive, this one ignores nonsense.
                with contextlib.suppress(ValueError):
                    self._on_message(device, message.topic.value, message.payload)
        finally:
            self._timeline.on_end(device, time.monotonic())
            if robot:
                robot.command_mps = 0.0

    def _on_message(self, device: str, topic: str, payload: bytes) -> None:
        robot, now_s = self._hall.robots.get(device), time.monotonic()
        self._catch_up()
        if topic.startswith(_REPORTS):
            self._timeline.on_report(device, topic.split("/")[-2], now_s)
        elif topic == ECHO_TOPIC:
            if (
                robot
            ):  # first, since a device that has stalled may send the echo just before its fallback
                self._referee.check(device, now_s)
            self._timeline.on_echo(device, float(payload), now_s)
        elif robot and 0 <= (speed_mps := float(payload)) < math.inf:
            before_mps, robot.command_mps = robot.command_mps, speed_mps
            if speed_mps > before_mps:  # it may be gone before the next echo
                self._referee.check(device, now_s)
