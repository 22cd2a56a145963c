"""Sends the `go` for robots that are simulated on this machine, whenever their devices have restarted.

The demos, `flockmq swarm run`, Compose and the test fleets use it. A board never does.

A `go` of the starter lifts no stop. But at a robot that has missed a stop, it would start that robot. So the starter
collects the orders of all devices, and remembers them while a device is down.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq.cli.connection.connect import target_of
from flockmq_agent.contract.errors import NoDevice, SettingError
from flockmq_agent.contract.local_topics import CATCH_UP_TOPIC, START_CAUSE, STOP_TOPIC
from flockmq_agent.fleet.settings.publishing import publish_go_unless_stopped
from flockmq_agent.fleet.settings.stop_set import StopSet, order_filter, read_order
from flockmq_broker.api.errors import FlockmqError
from flockmq_broker.api.runtime import get_logger, time_limit
from flockmq_broker.api.security import ManifestSignatureError
from flockmq_broker.api.topics import parse

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping
    from pathlib import Path

    from flockmq_agent.core.signed_documents.access import FleetAccess

logger = get_logger(__name__)

SPREAD_S: Final = 0.5
"""How long a `go` may take to reach the other robots, before the next one is sent. An estimate."""
RECONNECT_S: Final = 0.25
"""Interval at which a device that is down is tried again. A refused connection on this machine costs little."""


class Starter:
    """Sends a `go` at each robot that waits for one, unless a stop is in force.

    Args:
        awaited: The devices that must have answered once before any `go`, since each may have stored a stop.
    """

    def __init__(self, awaited: Iterable[str] = ()) -> None:
        self._awaited = set(awaited)
        self._stops: defaultdict[str, StopSet] = defaultdict(StopSet)
        """By site."""
        self._waiting: dict[str, FleetAccess] = {}
        """The robots that wait for a `go`, in the order in which they get one."""
        self._changed = asyncio.Event()

    @property
    def is_due(self) -> bool:
        """Whether a robot waits for a `go`, and may get one."""
        is_stopped = any(stops.is_stopped for stops in self._stops.values())
        return bool(self._waiting) and not self._awaited and not is_stopped

    async def follow(self, device: str, access: FleetAccess) -> None:
        """Follow a device's orders and its stop signal, also across its restarts, until cancelled."""
        while True:
            try:
                async with access.connect() as client:
                    # Every device retains the last topic, so its value shows that the others have arrived.
                    for topic_filter in order_filter(), STOP_TOPIC, CATCH_UP_TOPIC:
                        await client.subscribe(topic_filter)
                    async for message in client.messages:
                        self._note(device, access, message.topic, message.payload)
                        self._changed.set()
            except NoDevice as error:
                logger.debug("%s does not answer: %s", device, error)
            finally:
                self._waiting.pop(device, None)
            await asyncio.sleep(RECONNECT_S)

    async def run(self) -> None:
        """Send each `go` that is due, until cancelled."""
        while True:
            await self._until(lambda: self.is_due)
            device = next(iter(self._waiting))
            access = self._waiting[device] = self._waiting.pop(device)
            try:
                await publish_go_unless_stopped(access)
            except FlockmqError as error:
                if device in self._waiting:  # otherwise it was killed meanwhile
                    logger.warning("the `go` for %s has failed, and is repeated: %s", device, error)
            with suppress(TimeoutError):
                async with time_limit(SPREAD_S):
                    await self._until(lambda: not self._waiting)

    async def _until(self, condition: Callable[[], bool]) -> None:
        while not condition():
            self._changed.clear()
            await self._changed.wait()

    def _note(self, device: str, access: FleetAccess, topic: str, payload: bytes) -> None:
        # Any client can publish on these topics. msgspec's errors are ValueErrors.
        with suppress(SettingError, ManifestSignatureError, ValueError, RecursionError):
            if topic == CATCH_UP_TOPIC:
                self._awaited.discard(device)
            elif topic != STOP_TOPIC:
                site = parse(topic)["site"]
                self._stops[site].add(read_order(site, payload))
            elif START_CAUSE in msgspec.json.decode(payload, type=dict):
                self._waiting[device] = access
            else:
                self._waiting.pop(device, None)


async def start_robots(addresses: Mapping[str, tuple[str, int]], identity: Path) -> None:
    """Run a starter for devices in other processes, until cancelled.

    Args:
        addresses: The host and the TLS port of each device.
        identity: An operator's identity folder.
    """
    starter = Starter(addresses)
    async with asyncio.TaskGroup() as tasks:
        for device, (host, port) in addresses.items():
            tasks.create_task(starter.follow(device, target_of(host, port, identity, None, None)))
        await starter.run()
