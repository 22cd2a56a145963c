"""Polls a device's report and world once a second, and counts the messages that it delivers."""

from __future__ import annotations

import asyncio
import time
from collections import deque
from typing import TYPE_CHECKING, Final

from flockmq.cli.commands.status.report import read_report
from flockmq.cli.commands.status.watch.topic_rates import INTERVALS, TopicRates
from flockmq.cli.commands.status.watch.view_model import build_overview
from flockmq.cli.commands.status.world import read_world
from flockmq.cli.connection.connect import listen
from flockmq_agent.contract.errors import NoDevice, NotAcceptedError
from flockmq_agent.contract.local_topics import NODE_TOPIC, STATUS_TOPIC, WORLD_TOPIC
from flockmq_broker.api.runtime import time_limit

if TYPE_CHECKING:
    from collections.abc import Callable

    from paho.mqtt.client import MQTTMessage

    from flockmq.cli.commands.status.watch.view_model import FleetOverview
    from flockmq.cli.commands.status.world_fields import WorldView
    from flockmq.cli.connection.connect import Target
    from flockmq_agent.core.reports.fields import DeviceReport

SILENCE_S: Final = 10.0
"""Timeout for the next report. A device publishes its report every second, unless it is very busy."""


async def follow(
    target: Target, show: Callable[[FleetOverview], bool], *, quiet: bool = False
) -> None:
    """Call `show` with a new overview about once a second, until it returns False.

    Args:
        target: The device.
        show: Receives each overview.
        quiet: Show no progress line while connecting, because the terminal is in use.

    Raises:
        NoDevice: No flockmq broker answers, or the connection breaks.
        NotAcceptedError: The broker does not show its report to this user.
    """
    async with listen(target, quiet=quiet) as client:
        refused = await client.subscribe_all([STATUS_TOPIC, NODE_TOPIC], 1)
        if refused:
            raise NotAcceptedError(f"the broker on {target} refuses to subscribe to {refused}")
        feed = _DeviceFeed(target)
        client.message_filter = feed.count
        feed.topics_problem = await client.subscribe_all(["#"], 0, live_only=True)
        clock = asyncio.get_running_loop().time
        try:
            async with time_limit(SILENCE_S) as limit:
                async for message in client.received():
                    topic, payload = str(message.topic), bytes(message.payload)
                    if topic != WORLD_TOPIC:
                        limit.reschedule(clock() + SILENCE_S)
                        feed.on_report(payload)
                        if feed.asks_for_world():  # subscribing again fetches the current world
                            await client.subscribe(WORLD_TOPIC, 1)
                            continue
                    else:
                        feed.on_world(payload)
                    if not show(feed.overview()):
                        return
        except TimeoutError:
            raise NoDevice(
                f"the broker on {target} has published no {STATUS_TOPIC} for {SILENCE_S:.0f} s; "
                "is it a flockmq broker, and is the device still running?"
            ) from None


class _DeviceFeed:
    """The latest report, world and message counts received from a device."""

    def __init__(self, target: Target) -> None:
        self._target = target
        self.topics_problem = ""
        """Why topics are not counted; empty if they are."""
        self._rates = TopicRates(time.monotonic())
        self._topics = self._rates.busiest(time.monotonic())
        self._report: DeviceReport | None = None
        self._delivered: deque[tuple[float, int]] = deque(maxlen=INTERVALS)
        """Recent samples of the device's uptime in seconds and its total of delivered messages."""
        self._world: WorldView | None = None
        self._world_s = 0.0
        """Monotonic time at which the last world arrived."""
        self._elapsed_ms = 1_000.0
        """Interval between the last two worlds."""
        self._is_asking = False

    def count(self, message: MQTTMessage) -> bool:
        """Count a message. Return whether to queue it: only reports and a requested world are queued."""
        topic = message.topic
        if not message.retain:
            self._rates.count(topic, len(message.payload))
        return topic in {STATUS_TOPIC, NODE_TOPIC} or (topic == WORLD_TOPIC and self._is_asking)

    def on_report(self, payload: bytes) -> None:
        """Store a report."""
        report, before = read_report(self._target, payload), self._report
        if before is None or before.incarnation != report.incarnation:
            self._delivered.clear()
        self._report = report
        self._delivered.append((report.uptime_s, report.counters.get("delivered", 0)))
        self._topics = self._rates.busiest(time.monotonic())

    def asks_for_world(self) -> bool:
        """Return whether to request the world now. At most one request is outstanding."""
        if self._is_asking or self._report is None or self._report.site is None:
            return False
        self._is_asking = True
        return True

    def on_world(self, payload: bytes) -> None:
        """Store the world."""
        now_s = time.monotonic()
        self._is_asking = False
        if self._world is not None:
            self._elapsed_ms = (now_s - self._world_s) * 1_000
        self._world, self._world_s = read_world(self._target, payload), now_s

    def overview(self) -> FleetOverview:
        """Return the current overview."""
        assert self._report is not None  # the world is requested only after a report
        (first_s, first), (last_s, last) = self._delivered[0], self._delivered[-1]
        return build_overview(
            self._report,
            self._world,
            self._topics,
            messages_per_s=round((last - first) / (last_s - first_s)) if last_s > first_s else 0,
            elapsed_ms=self._elapsed_ms,
            topics_problem=self.topics_problem,
        )
