"""Who watches a live demo: a person at its terminal, a browser, or an MQTT client.

At a terminal, the demo waits for its audience, since its story begins within the first seconds.
"""

from __future__ import annotations

import asyncio
import select
import sys
from typing import TYPE_CHECKING, Any, Final, cast

from flockmq.cli.apps.demo.device_messages import GetStatus
from flockmq.cli.apps.demo.fleet.device_process import DeviceCommandError
from flockmq.cli.apps.demo.process import write_line

if TYPE_CHECKING:
    from collections.abc import Mapping

    from flockmq.cli.apps.demo.fleet.operated_fleet import OperatedFleet

POLL_S: Final = 0.5
ABSENT_S: Final = 10.0
"""The audience has left if nobody watches for this long. Reloading the page or retyping a command takes less."""


class Audience:
    """The people who watch a fleet.

    Args:
        fleet: The devices.
        own_clients: By device: how many of its MQTT clients belong to the demo. The first device serves the page.
    """

    def __init__(self, fleet: OperatedFleet, own_clients: Mapping[str, int]) -> None:
        self._fleet = fleet
        self._own_clients = own_clients
        self.has_terminal = all(stream and stream.isatty() for stream in (sys.stdin, sys.stdout))
        """Whether somebody can read the captions and press Enter."""

    async def wait_for_arrival(self, page: str) -> None:
        """Print the page's address at the terminal, and wait until it has a visitor or the user presses Enter."""
        write_line(
            f"Open {page} to see the map. The demo starts when you open it, or when you press Enter."
        )
        # The line is not read, because the terminal would stop a demo that runs in the background.
        while not await self._has_browser() and not select.select([sys.stdin], [], [], 0)[0]:  # noqa: ASYNC110 - the devices are other processes
            await asyncio.sleep(POLL_S)

    async def is_present(self) -> bool:
        """Return whether anybody watches now."""
        return self.has_terminal or await self._has_browser() or await self._has_mqtt_client()

    async def wait_for_departure(self) -> None:
        """Wait until nobody has watched for ABSENT_S, which is for ever at a terminal."""
        clock = asyncio.get_running_loop().time
        seen_s = clock()
        while clock() - seen_s < ABSENT_S:
            await asyncio.sleep(POLL_S)
            if await self.is_present():
                seen_s = clock()

    async def _has_browser(self) -> bool:
        status = await self._status_of(next(iter(self._own_clients)))
        return bool(status and status["http"]["is_page_open"])

    async def _has_mqtt_client(self) -> bool:
        for device, own in self._own_clients.items():
            if (status := await self._status_of(device)) and status["clients"] > own:
                return True
        return False

    async def _status_of(self, device: str) -> dict[str, Any] | None:
        if device not in self._fleet.ready:
            return None
        try:
            status = await self._fleet.processes.running[device].ask(GetStatus)
        except DeviceCommandError:  # the user has just killed it
            return None
        return cast("dict[str, Any]", status.value)
