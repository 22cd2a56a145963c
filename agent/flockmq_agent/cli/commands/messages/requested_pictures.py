"""Asks a device for its model's pictures during `flockmq messages record`, and says if they fail to come."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager, suppress
from typing import TYPE_CHECKING, Final

import aiomqtt
import msgspec

from flockmq_agent.cli.output.text import count_of, print_line
from flockmq_agent.contract.errors import RecordingError
from flockmq_agent.contract.recording import PICTURE_TOPIC, PIXELS_MAX, RECORD_TOPIC, REQUEST_S
from flockmq_agent.inference.engine.tensors.picture_files import png_size

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from flockmq_agent.cli.connection.listening_client import ListeningClient
    from flockmq_agent.contract.recording import PictureRequest

WARNED_AFTER: Final = 5
"""The number of requests without a picture after which the user is told, rather than after the whole drive."""


class RequestedPictures:
    """One recording's request for pictures."""

    def __init__(self, request: PictureRequest) -> None:
        self._request = request
        self._count = 0

    @asynccontextmanager
    async def requested(self, client: ListeningClient) -> AsyncIterator[None]:
        """Keep asking for pictures. Raises RecordingError at the end if none has come."""
        asking = asyncio.create_task(self._keep_asking(client))
        try:
            yield
        finally:
            asking.cancel()
        if not self._count:
            raise RecordingError(self._why_none())
        print_line(f"these include {count_of(self._count, 'picture')}")

    def note(self, message: aiomqtt.Message) -> bool:
        """Count a message if it is a picture. Return False for a request, which is not worth saving."""
        topic, payload = str(message.topic), bytes(message.payload)
        if topic == PICTURE_TOPIC:
            self._count += 1
            if self._count == 1 and self._request.size and (size := png_size(payload)):
                self._check_size(*size)
        return topic != RECORD_TOPIC

    async def _keep_asking(self, client: ListeningClient) -> None:
        requests = 0
        with suppress(aiomqtt.MqttError):  # the recording itself reports a lost connection
            while True:
                await client.publish(RECORD_TOPIC, msgspec.json.encode(self._request))
                await asyncio.sleep(REQUEST_S / 3)
                requests += 1
                if requests == WARNED_AFTER and not self._count:
                    print_line(f"warning: {self._why_none()}")

    def _check_size(self, width: int, height: int) -> None:
        if (width, height) != self._request.size:
            print_line(
                f"warning: --size is not used, since the running version takes {width} x {height}"
            )

    def _why_none(self) -> str:
        size = "" if self._request.size else "add --size WIDTH HEIGHT if no version runs; "
        return (
            f"no picture has come; {size}the device needs release 0.14.0, and a working camera in the inputs of "
            f"[model] with at most {PIXELS_MAX:,} pixels; a viewer may not ask for pictures"
        )
