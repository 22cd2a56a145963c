"""Asks a device for its model's frames during `flockmq messages record`, and picks those that the recording wants."""

from __future__ import annotations

import struct
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import aiomqtt
import msgspec

from flockmq.cli.output.text import printable
from flockmq_agent.contract.recording import (
    CAMERA_TOPIC,
    JPEG_TOPIC,
    PICTURE_TOPIC,
    PIXELS_MAX,
    RECORD_TOPIC,
    CameraState,
)
from flockmq_agent.engine.tensors.picture_files import declared_size
from flockmq_broker.api.runtime import wait_for_event

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Callable

    from flockmq.cli.connection.listening_client import ListeningClient
    from flockmq.cli.output.message_line import MessageLine
    from flockmq_agent.contract.recording import PictureRequest

OLD_SIZE_MS: Final = 1_000
"""How long frames may have the size of an earlier request, while the device has not reported on its camera."""
REPEAT_S: Final = 1.0
"""The interval of the requests. A repeated one lets this recorder's size apply once another recorder has exited."""


class RequestedPictures:
    """One recording's request for frames."""

    def __init__(self, request: PictureRequest) -> None:
        self.request = request
        self.topic = JPEG_TOPIC if request.jpeg else PICTURE_TOPIC
        self._camera: CameraState | None = None
        """The device's last report."""
        self.refusal = ""
        """Why this recorder cannot get frames beside another; empty if it can."""
        self._size = request.size
        """The size of the last saved frame, or else the requested one."""

    async def keep_asking(self, client: ListeningClient, stopping: asyncio.Event) -> None:
        """Ask for frames until `stopping` is set. Then unsubscribe, so that new frames displace no waiting ones."""
        with suppress(aiomqtt.MqttError):  # the recording itself reports a lost connection
            while not stopping.is_set():
                await client.publish(RECORD_TOPIC, msgspec.json.encode(self.request))
                await wait_for_event(stopping, REPEAT_S)
            client.unsubscribe_nowait(self.topic)

    def accepts(self, line: MessageLine, since_start_ms: int, say: Callable[[str], None]) -> bool:
        """Return whether a line is worth saving. A JPEG frame is moved to the topic of all recorded frames."""
        if line.topic == CAMERA_TOPIC:
            before = self._camera
            with suppress(msgspec.DecodeError):
                self._camera = self._own_part(msgspec.json.decode(line.payload, type=CameraState))
                line.payload = msgspec.json.encode(self._camera).decode()
            return self._camera != before
        if line.topic != self.topic:
            return line.topic != RECORD_TOPIC
        try:
            size = declared_size(line.content())
        except (ValueError, struct.error):
            return False
        if not self._is_for_us(size, since_start_ms):
            return False
        if size != (self._size or size):
            cause = "--size is not used" if self._size == self.request.size else "the size changes"
            taker = self._camera is None or self._camera.version_size
            say(
                f"warning: {cause}, since {'the running version' if taker else '--size'} asks for {size[0]} x {size[1]}"
            )
        line.topic, self._size = PICTURE_TOPIC, size
        return True

    def _own_part(self, camera: CameraState) -> CameraState:
        """Return a report without what concerns other recorders."""
        size = camera.shared_size
        if size and size != self.request.size and not camera.version_size:
            self.refusal = f"another recorder has set the size; wait for it, or write --size {size[0]} {size[1]}"
        problem = camera.problem or (camera.jpeg_problem if self.request.jpeg else "")
        return msgspec.structs.replace(camera, problem=problem, shared_size=None, jpeg_problem="")

    def why_none(self) -> str:
        """Say why no frame has come."""
        if self.refusal:
            return self.refusal
        if self._camera is not None:
            return printable(self._camera.problem) or "the camera has not delivered one yet"
        size = "" if self.request.size else "add --size WIDTH HEIGHT if no version runs; "
        return (
            f"{size}the device needs a working camera in "
            f"the inputs of [model] with at most {PIXELS_MAX:,} pixels; viewers may not request frames"
        )

    @property
    def is_answered(self) -> bool:
        """Whether the device has reported on its camera."""
        return self._camera is not None

    def _is_for_us(self, size: tuple[int, int], since_start_ms: int) -> bool:
        """Return False for a frame that has the size of another recorder's request, such as the previous one's."""
        if self._camera is not None:
            return size == (self._camera.version_size or self.request.size)
        return size == self.request.size or since_start_ms >= OLD_SIZE_MS
