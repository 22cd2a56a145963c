"""Finds out whether the fleet that gets a replay has a device with commands, which would act on replayed live data."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING, Final, Self

from flockmq_agent.cli.commands.messages.live_data import command_topics
from flockmq_agent.cli.connection.device_client import ConnectionEndedError
from flockmq_agent.cli.output.progress import waiting
from flockmq_agent.contract.errors import NoDevice, NotAcceptedError
from flockmq_broker.api.runtime import cancel_and_wait

if TYPE_CHECKING:
    from flockmq_agent.cli.connection.device_client import DeviceClient

LISTEN_S: Final = 11.0
"""How long no device must name a command. Each names its commands every five seconds, and one message may be lost."""


class LiveRobots:
    """Listens for devices with commands while it is entered. A client that cannot hear them assumes that one exists."""

    def __init__(self, client: DeviceClient) -> None:
        self._client = client
        self._has_waited = False

    async def __aenter__(self) -> Self:
        self._listening = asyncio.create_task(self._listen())
        return self

    async def __aexit__(self, *_: object) -> None:
        await cancel_and_wait(self._listening)

    async def are_there(self) -> bool:
        """Return whether there may be a robot. Only the first call waits for one."""
        if not self._has_waited:
            self._has_waited = True
            with waiting("listening for robots that would act on this recording"):
                await asyncio.wait([self._listening], timeout=LISTEN_S)
        return self._listening.done()

    async def _listen(self) -> None:
        """Return at the first sign of a robot, or as soon as it is in doubt that one would be heard."""
        with suppress(NotAcceptedError, NoDevice, ConnectionEndedError):
            await self._client.subscribe("flock/v1/+/resources/+")
            await self._client.subscribe("flock/v1/+/commands/+")
            async for message in self._client.messages:
                if command_topics(message.payload):
                    return
