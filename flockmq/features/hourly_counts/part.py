"""Counts people, vehicles or events for each UTC hour, and publishes the totals with noise.

The inputs are all readings on this device's own topics, whichever program publishes them, and the increments that its
sensors make to the fleet's counters. A result is published for each hour in which the device ran, even without any
sighting, because a missing result would reveal that nobody was there. The only exception is an hour throughout which
all relevant sensors were silent. That decision depends on the sensors' state, never on the count.
"""

# ruff: noqa: D102 - `Part` documents the overridden methods

from __future__ import annotations

import asyncio
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from flockmq.features.hourly_counts.increments import (
    InvalidCountError,
    checked_increase,
    numbers_of,
    total_increase,
)
from flockmq.features.hourly_counts.ledger import FILE, HourlyLedger
from flockmq_agent.contract.messages import PayloadInvalid, read_fields
from flockmq_agent.contract.payloads.counters import Hourly
from flockmq_agent.contract.text.names import UNNAMED
from flockmq_agent.contract.typed_names import id_for
from flockmq_agent.core.interfaces.sensor import WORKING_STATES
from flockmq_agent.core.parts.base import Part
from flockmq_agent.core.parts.events import CountEvent
from flockmq_agent.core.privacy_noise import noise
from flockmq_agent.core.reports.fields import HourlyStatus
from flockmq_agent.world.values.paths import missing_field_text, parse_path
from flockmq_agent.world.views.fields import value_at
from flockmq_broker.api.node import CLOCK_SET_MS
from flockmq_broker.api.topics import topic_names

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

    from flockmq_agent.core.parts.base import Listeners, PartTasks
    from flockmq_agent.core.parts.context import PartContext
    from flockmq_agent.world.values.paths import ValuePath
    from flockmq_broker.api.topics import Delivered

HOUR_MS: Final = 3_600_000
POLL_S: Final = 1.0
"""Interval for checking whether the hour has changed."""
SAVE_S: Final = 60.0
"""Interval for saving the current hour's counts, so a killed device loses at most the last minute. Each save writes a
few KB to the SD card."""
RETRY_S: Final = 5.0
"""Delay before a failed write is retried. The value is an estimate, not measured."""

CLOCK_UNSET: Final = "the clock is not set, so nothing is counted"
LEFT_OUT: Final = f"the clock was ahead or {FILE} was damaged, so the present hour is left out"


class HourlyCountsPart(Part):
    """The part that produces the hourly counts configured with `[[hourly]]`."""

    def __init__(self, context: PartContext) -> None:
        self._local_device = local_device = context.local_device
        self._world = context.world
        hourly = context.config.hourly
        self._hourly = {table.name: table for table in hourly}
        self._paths = {
            table.name: parse_path(table.count, context.local_device.device) for table in hourly
        }
        self._ledger = HourlyLedger(Path(context.config.state) / FILE, self._with_noise)
        self._silent: list[str] = []
        """Names of the counts whose sensors are all silent."""
        self._sent: set[int] = set()
        """Hours of the stored results that have been published since the start."""
        self._problems = {
            name: f"there is no value at {path} yet" for name, path in self._paths.items()
        }
        self._readings = topic_names.sensor_topic(
            site=local_device.site, device=local_device.device, name="x"
        )[:-1]
        """The topic prefix of this device's readings."""

    def listens(self) -> Listeners:
        return {"sensor": self._on_reading, CountEvent: self._add}

    def runs(self) -> PartTasks:
        return {"hourly counts": self._run}

    def names(self) -> Mapping[str, Collection[str]]:
        return {"hourly": self._hourly}

    def _add(self, counted: CountEvent) -> None:
        """Count this device's increments to the fleet's counters. Decrements are ignored."""
        self._follow_clock()
        for counter, number in counted.counts:
            for name, path in self._paths.items():
                if path.kind == "count" and path.name == counter:
                    self._take(name, max(0, number))

    async def _run(self) -> None:
        """Publish the result of each hour until cancelled."""
        ledger, save_at = self._ledger, 0.0
        while True:
            self._poll()
            now = time.monotonic()
            is_urgent = ledger.has_results and not ledger.problem
            if ledger.has_changed and (is_urgent or now >= save_at):
                await ledger.save()
                save_at = now + (RETRY_S if ledger.problem else SAVE_S)
            self._publish()
            await asyncio.sleep(POLL_S)

    async def stop(self) -> None:
        """Save the counts, so that counting resumes after a restart."""
        await self._ledger.save()
        self._publish()

    def report(self, report: dict[str, Any]) -> None:
        self._follow_clock()
        problem, stored = self._ledger.problem, self._ledger.stored
        if not problem and not self._ledger.is_counting:
            problem = LEFT_OUT if self._local_device.now_ms() >= CLOCK_SET_MS else CLOCK_UNSET
        report["hourly"] = HourlyStatus(
            problem=problem,
            last_ms=stored[-1].hour * HOUR_MS if stored else None,
            values=dict(self._problems),
        )

    def _poll(self) -> None:
        """Update which sensors are silent, and advance the ledger to the current hour."""
        resources = self._world.snapshot().resources.get(self._local_device.device)
        states = {} if resources is None else resources.message.sensors
        self._silent = [name for name, path in self._paths.items() if _is_silent(path, states)]
        self._follow_clock()

    def _follow_clock(self) -> None:
        now_ms = self._local_device.now_ms()
        self._ledger.follow(now_ms // HOUR_MS if now_ms >= CLOCK_SET_MS else None, self._silent)

    def _on_reading(self, message: Delivered, _: object) -> None:
        is_own = message.origin == self._local_device.device and not message.rebuild
        if is_own and message.topic.startswith(self._readings):
            self._read(message.topic[len(self._readings) :], message.payload)

    def _read(self, reading: str, payload: bytes) -> None:
        """Add the new sightings in a reading to the counts that use it. `reading` is the id in its topic."""
        paths = [
            (name, path)
            for name, path in self._paths.items()
            if path.kind == "sensor" and (path.name == "+" or id_for(path.name) == reading)
        ]
        try:
            fields = read_fields(payload) if paths else None
        except PayloadInvalid:
            return  # the world counts invalid payloads
        if fields is None:
            return
        self._follow_clock()
        for name, path in paths:
            value = value_at(fields, path.field)
            if value is None:
                if path.name != "+" and self._problems[name]:
                    self._problems[name] = f"{path.name} {missing_field_text(path.field, fields)}"
                continue
            try:
                self._take(name, self._new(name, reading, numbers_of(value)))
            except InvalidCountError as error:
                self._problems[name] = f"{path.field} of {reading}: {error}"

    def _new(self, name: str, reading: str, numbers: tuple[int, ...]) -> int:
        """Return the number of new sightings in a reading. Raises InvalidCountError."""
        if self._hourly[name].each:
            return checked_increase(sum(numbers))
        return total_increase(self._ledger.replace(name, reading, numbers), numbers)

    def _take(self, name: str, number: int) -> None:
        self._problems[name] = ""
        self._ledger.add(name, number)

    def _with_noise(self, hour: int, counts: Mapping[str, int]) -> dict[str, Hourly]:
        """Return the messages to publish for an hour, by name, with noise added to each count."""
        return {
            name: Hourly(
                from_ms=hour * HOUR_MS,
                count=max(0, counts.get(name, 0) + int(noise(1, table.scale)[0])),
                noise=round(table.noise, 1),
            )
            for name, table in self._hourly.items()
        }

    def _publish(self) -> None:
        """Publish the results that are on the disk and were not sent since the start."""
        local_device = self._local_device
        for result in self._ledger.stored:
            if result.hour in self._sent:
                continue
            for name, message in result.messages.items():
                topic = topic_names.hourly_topic(
                    site=local_device.site, device=local_device.device, name=name
                )
                if name in self._hourly and not local_device.publish(topic, message):
                    return  # the mesh is full; the next poll continues
            self._sent.add(result.hour)
        self._sent &= {result.hour for result in self._ledger.stored}
        self._ledger.forget(self._sent)


def _is_silent(path: ValuePath, states: Mapping[str, str]) -> bool:
    """Return whether at least one sensor can supply this value, and all such sensors are silent."""
    is_of_any = path.kind == "count" or path.name == "+"
    sensor_states = {
        state
        for sensor, state in states.items()
        if is_of_any or sensor == UNNAMED or f"{path.name}-".startswith(f"{sensor}-")
    }
    return bool(sensor_states) and sensor_states.isdisjoint(WORKING_STATES)
