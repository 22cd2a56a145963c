"""The part that stores the best image of each object that a device's cameras see, and serves their newest frames.

Once a second the part polls each sensor for improved images, which are encoded and written in a thread. A camera with
`pictures = "fleet"` also publishes a small image every ten seconds; a camera with "device" never does. Such a
camera also answers the calls of other devices whose page shows its live view (`live.py`).

If encoding or writing fails, the image is lost, and `flockmq status` shows why.
"""

# ruff: noqa: D102 - `Part` documents the overridden methods

from __future__ import annotations

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import msgspec

from flockmq.features.cameras.images.limits import (
    BYTES_MAX,
    HOLD_S,
    LISTED_MAX,
    LIVE_SENT_BYTES_MAX,
    LIVE_SENT_SIDE_MAX,
    PENDING_IMAGES_MAX,
    SEND_S,
    SENT_BYTES_MAX,
    SENT_SIDE_MAX,
    SIDE_MAX,
)
from flockmq.features.cameras.images.live import SERVICE, LiveFrame, LiveFrames, LiveRequest
from flockmq.features.cameras.images.store import ImageStore
from flockmq_agent.contract.payloads.problem import NOTE
from flockmq_agent.core.config.device_config import HistoryConfig
from flockmq_agent.core.config.swarm_folder import config_files
from flockmq_agent.core.interfaces.images import images_of
from flockmq_agent.core.parts.base import Part
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_broker.api.runtime import get_logger
from flockmq_broker.api.topics import picture_topic

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    import numpy as np
    import numpy.typing as npt

    from flockmq.features.cameras.images.store import StoredImage
    from flockmq_agent.core.interfaces.images import Renderer, SensorImages
    from flockmq_agent.core.parts.base import PartTasks
    from flockmq_agent.core.parts.context import PartContext
    from flockmq_broker.api.node import Request

logger = get_logger(__name__)

FOLDER: Final = "pictures"
"""The name of the images' folder within the state folder."""
POLL_S: Final = 1.0
"""Interval for polling the sensors. Each improved image costs up to 10 ms in a thread."""


@dataclass(slots=True)
class _PendingImage:
    """The best image of an object, waiting to be written."""

    at_ms: int
    kind: str
    jpeg: bytes
    since_s: float


class ImagesPart(Part):
    """The images of a device that has at least one sensor with images."""

    def __init__(self, context: PartContext) -> None:
        self.sensors = images_of(context.sensors)
        history = context.config.history or HistoryConfig()
        folder = Path(context.config.state) / FOLDER
        self._album = ImageStore(folder, history.pictures_mb * 1_000_000, history.days)
        self._local_device = context.local_device
        self._wall_ms = context.local_device.now_ms
        self._thread = ThreadPoolExecutor(1, "pictures")
        self._first_ms: dict[tuple[str, str], int] = {}
        """By sensor and id: when the first image of each object in sight was taken."""
        self._pending: dict[tuple[str, str], _PendingImage] = {}
        self._problem = ""
        self._live = LiveFrames()
        self._moves = bool(context.config.floor and context.config.floor.pose_reading)
        self._config_files = config_files(has_swarm_folder=bool(context.config.swarm))
        context.calls.serve(SERVICE, self._answer, binary=True)

    def runs(self) -> PartTasks:
        return {"pictures": self._run}

    async def stop(self) -> None:
        self._thread.submit(self._write, list(self._pending))
        self._thread.shutdown(wait=False)

    def report(self, report: dict[str, Any]) -> None:
        access = {name: pictures.access for name, pictures in self.sensors.items()}
        report["pictures"] = {"sensors": access, "problem": self._problem}

    def problems(self) -> Iterator[ProblemFinding]:
        if self._problem:
            do = "free some space, or make the state folder writable"
            yield ProblemFinding("pictures", "images are missing", self._problem, do, NOTE)

    async def _run(self) -> None:
        """Store and publish images until cancelled."""
        send_at = aged_at = time.monotonic()
        while True:
            await asyncio.sleep(POLL_S)
            for name, pictures in self.sensors.items():
                await self._poll_sensor(name, pictures)
            now_s = time.monotonic()
            if now_s >= send_at:
                send_at = now_s + SEND_S
                await self._send()
            if now_s >= aged_at:
                aged_at = now_s + 60
                await self._in_thread(self._album.forget_aged, self._wall_ms())

    async def newest(
        self, sensor: str, side_max: int = SIDE_MAX, bytes_max: int = BYTES_MAX
    ) -> bytes | None:
        """Return the newest frame of a sensor as JPEG; None if there is none."""
        frame = await self._live_frame(sensor, side_max, bytes_max, None)
        return None if frame is None else frame.jpeg

    async def live(
        self, sensor: str, side_max: int = SIDE_MAX, bytes_max: int = BYTES_MAX
    ) -> LiveFrame | None:
        """Return the present frame of a sensor's live view; None if there is none."""
        make = partial(self._live_frame, sensor, side_max, bytes_max)
        return await self._live.get((sensor, side_max), make)

    async def _live_frame(
        self, sensor: str, side_max: int, bytes_max: int, last: LiveFrame | None
    ) -> LiveFrame | None:
        """Encode the newest frame of a sensor, unless that is `last`."""
        newest = self.sensors[sensor].newest()
        if newest is None:
            return None
        view, render = newest
        if last is not None and last.view.frame == view.frame:
            return last
        jpeg: bytes | None = await self._in_thread(_rendered_jpeg, render, side_max, bytes_max)
        view = msgspec.structs.replace(view, moves=self._moves, config_files=self._config_files)
        return None if jpeg is None else LiveFrame(view, jpeg)

    async def _answer(self, request: Request) -> bytes:
        """Answer another device's call for a live frame: with nothing if there is no newer one."""
        asked = msgspec.msgpack.decode(request.payload, type=LiveRequest)
        pictures = self.sensors.get(asked.sensor)
        if pictures is None or pictures.access != "fleet":
            raise PermissionError(f'{asked.sensor} is not a camera with pictures = "fleet"')
        frame = await self.live(asked.sensor, LIVE_SENT_SIDE_MAX, LIVE_SENT_BYTES_MAX)
        is_new = frame is not None and frame.view.frame != asked.after
        return msgspec.msgpack.encode(frame) if is_new else b""

    async def stored_images(self) -> list[StoredImage]:
        """List the newest stored images of objects."""
        result = await self._in_thread(self._album.stored_images)
        return (result or [])[:LISTED_MAX]

    async def read(self, name: str) -> bytes | None:
        """Return a stored image; None if there is none with this name."""
        result: bytes | None = await self._in_thread(self._album.read, name)
        return result

    async def _poll_sensor(self, name: str, pictures: SensorImages) -> None:
        """Collect a sensor's improved images, and write the images that have waited for long enough."""
        shots, in_sight = pictures.take()
        now_s = time.monotonic()
        for shot in shots:
            jpeg = await self._in_thread(_jpeg, shot.picture, SIDE_MAX, BYTES_MAX)
            if jpeg is None:
                continue
            key = name, shot.id
            at_ms = self._first_ms.setdefault(key, self._wall_ms())
            since_s = self._pending[key].since_s if key in self._pending else now_s
            self._pending[key] = _PendingImage(at_ms, shot.kind, jpeg, since_s)
        gone = {key for key in self._first_ms if key[0] == name and key[1] not in in_sight}
        ready = [
            key
            for at, (key, pending) in enumerate(self._pending.items())
            if key in gone
            or now_s - pending.since_s >= HOLD_S
            or at < len(self._pending) - PENDING_IMAGES_MAX
        ]
        if ready:
            await self._in_thread(self._write, ready)
        for key in gone:
            del self._first_ms[key]

    async def _send(self) -> None:
        """Publish the newest frame of each camera whose images may leave the device."""
        site, device = self._local_device.site, self._local_device.device
        for name, pictures in self.sensors.items():
            if pictures.access != "fleet":
                continue
            jpeg = await self.newest(name, SENT_SIDE_MAX, SENT_BYTES_MAX)
            if jpeg is not None:
                topic = picture_topic(site=site, device=device, sensor=name)
                self._local_device.node.publish_nowait(topic, jpeg)

    async def _in_thread(self, work: Callable[..., Any], *arguments: Any) -> Any:
        """Run a function in the image thread and return its result; None if it fails."""
        try:
            result = await asyncio.get_running_loop().run_in_executor(
                self._thread, work, *arguments
            )
        except (
            OSError,
            RuntimeError,
        ) as error:  # OpenCV and a closed executor both raise RuntimeError
            problem = str(error)
            if isinstance(error, OSError) and error.filename:
                problem = f"{error.filename} cannot be used: {error.strerror}"
            if problem != self._problem:
                logger.warning("an image is missing: %s", problem)
            self._problem = problem
            return None
        return result

    def _write(self, keys: list[tuple[str, str]]) -> None:
        """Write pending images. An image that cannot be written is lost."""
        for key in keys:
            pending = self._pending.pop(key)
            self._album.keep(pending.at_ms, key[0], pending.kind, key[1], pending.jpeg)
        self._problem = ""


def _jpeg(picture: npt.NDArray[np.uint8], side_max: int, bytes_max: int) -> bytes:
    from flockmq.features.cameras.images.jpeg import jpeg_of  # noqa: PLC0415 - OpenCV takes 40 MB

    return jpeg_of(picture, side_max, bytes_max)


def _rendered_jpeg(render: Renderer, side_max: int, bytes_max: int) -> bytes:
    return _jpeg(render(side_max), side_max, bytes_max)
