"""Keeps the best picture of each object that a device's cameras see, and shows their newest ones.

Once a second the device asks each sensor for better pictures. They are encoded and written in a thread. A camera with
`pictures = "fleet"` also publishes a small picture every ten seconds; one with "device" never does.

On failure: the picture is missing, and `flockmq status` shows why.
"""

# ruff: noqa: D102 - `Part` describes them

from __future__ import annotations

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from flockmq_agent.contract.payloads.problem import NOTE
from flockmq_agent.core.config.device_config import HistoryConfig
from flockmq_agent.core.interfaces.images import pictures_of
from flockmq_agent.core.parts.base import Part
from flockmq_agent.core.problems.finding import Found
from flockmq_agent.sensors.images.limits import (
    BYTES_MAX,
    HELD_MAX,
    HOLD_S,
    LISTED_MAX,
    SEND_S,
    SENT_BYTES_MAX,
    SENT_SIDE_MAX,
    SIDE_MAX,
)
from flockmq_agent.sensors.images.store import Album
from flockmq_broker.base.logs import get_logger
from flockmq_broker.topics.topic_names import picture_topic

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    import numpy as np
    import numpy.typing as npt

    from flockmq_agent.core.interfaces.images import Pictures
    from flockmq_agent.core.parts.base import Runs
    from flockmq_agent.core.parts.supervisor import Home
    from flockmq_agent.sensors.images.store import Kept

__all__ = ["DevicePictures"]

logger = get_logger(__name__)

FOLDER: Final = "pictures"
"""In the state folder."""
LOOK_S: Final = 1.0
"""How often sensors are asked. Each improvement of a picture costs about 10 ms of a thread."""


@dataclass(slots=True)
class _Held:
    """The best picture of an object, which is not written yet."""

    at_ms: int
    kind: str
    jpeg: bytes
    since_s: float


class DevicePictures(Part):
    """The pictures of a device with a sensor that has any."""

    def __init__(self, home: Home) -> None:
        self.sensors = pictures_of(home.sensors)
        kept = home.config.history or HistoryConfig()
        folder = Path(home.config.state) / FOLDER
        self._album = Album(folder, kept.pictures_mb * 1_000_000, kept.days)
        self._here = home.here
        self._wall_ms = home.here.now_ms
        self._thread = ThreadPoolExecutor(1, "pictures")
        self._first_ms: dict[tuple[str, str], int] = {}
        """When objects in sight were first kept, by sensor and id."""
        self._held: dict[tuple[str, str], _Held] = {}
        self._problem = ""

    def runs(self) -> Runs:
        return {"pictures": self._run}

    async def stop(self) -> None:
        self._thread.submit(self._write, list(self._held))
        self._thread.shutdown(wait=False)

    def report(self, report: dict[str, Any]) -> None:
        access = {name: pictures.access for name, pictures in self.sensors.items()}
        report["pictures"] = {"sensors": access, "problem": self._problem}

    def problems(self) -> Iterator[Found]:
        if self._problem:
            do = "free some space, or make the state folder writable"
            yield Found("pictures", "pictures are missing", self._problem, do, NOTE)

    async def _run(self) -> None:
        """Keep and publish pictures until cancelled."""
        send_at = aged_at = time.monotonic()
        while True:
            await asyncio.sleep(LOOK_S)
            for name, pictures in self.sensors.items():
                await self._look(name, pictures)
            now_s = time.monotonic()
            if now_s >= send_at:
                send_at = now_s + SEND_S
                await self._send()
            if now_s >= aged_at:
                aged_at = now_s + 60
                await self._in_thread(self._album.forget_aged, self._wall_ms())

    async def newest(self, sensor: str) -> bytes | None:
        """Return the newest picture of a sensor as JPEG; None if there is none."""
        pictures = self.sensors.get(sensor)
        return await self._encode(pictures.newest(), SIDE_MAX, BYTES_MAX) if pictures else None

    async def kept(self) -> list[Kept]:
        """Return the newest pictures of objects."""
        found = await self._in_thread(self._album.kept)
        return (found or [])[:LISTED_MAX]

    async def read(self, name: str) -> bytes | None:
        """Return a kept picture; None if there is none with this name."""
        found: bytes | None = await self._in_thread(self._album.read, name)
        return found

    async def _look(self, name: str, pictures: Pictures) -> None:
        """Take better pictures of a sensor, and write those that have waited for long enough."""
        shots, in_sight = pictures.take()
        now_s = time.monotonic()
        for shot in shots:
            jpeg = await self._encode(shot.picture, SIDE_MAX, BYTES_MAX)
            if jpeg is None:
                continue
            key = name, shot.id
            at_ms = self._first_ms.setdefault(key, self._wall_ms())
            since_s = self._held[key].since_s if key in self._held else now_s
            self._held[key] = _Held(at_ms, shot.kind, jpeg, since_s)
        gone = {key for key in self._first_ms if key[0] == name and key[1] not in in_sight}
        ready = [
            key
            for at, (key, held) in enumerate(self._held.items())
            if key in gone or now_s - held.since_s >= HOLD_S or at < len(self._held) - HELD_MAX
        ]
        if ready:
            await self._in_thread(self._write, ready)
        for key in gone:
            del self._first_ms[key]

    async def _send(self) -> None:
        """Publish the newest pictures that may leave the device."""
        site, device = self._here.site, self._here.device
        for name, pictures in self.sensors.items():
            if pictures.access != "fleet":
                continue
            jpeg = await self._encode(pictures.newest(), SENT_SIDE_MAX, SENT_BYTES_MAX)
            if jpeg is not None:
                topic = picture_topic(site=site, device=device, sensor=name)
                self._here.node.publish_nowait(topic, jpeg)

    async def _encode(
        self, picture: npt.NDArray[np.uint8] | None, side_max: int, bytes_max: int
    ) -> bytes | None:
        if picture is None:
            return None
        from flockmq_agent.sensors.images.jpeg import jpeg_of  # noqa: PLC0415 - OpenCV: 40 MB

        found: bytes | None = await self._in_thread(jpeg_of, picture, side_max, bytes_max)
        return found

    async def _in_thread(self, work: Callable[..., Any], *arguments: Any) -> Any:
        """Return the result of some work; None if it fails."""
        try:
            found = await asyncio.get_running_loop().run_in_executor(self._thread, work, *arguments)
        except (
            OSError,
            RuntimeError,
        ) as error:  # OpenCV's errors are RuntimeErrors, as that of a closed thread
            problem = str(error)
            if isinstance(error, OSError) and error.filename:
                problem = f"{error.filename} cannot be used: {error.strerror}"
            if problem != self._problem:
                logger.warning("a picture is missing: %s", problem)
            self._problem = problem
            return None
        return found

    def _write(self, keys: list[tuple[str, str]]) -> None:
        """Write pictures that wait. One that the disk does not take is lost."""
        for key in keys:
            held = self._held.pop(key)
            self._album.keep(held.at_ms, key[0], held.kind, key[1], held.jpeg)
        self._problem = ""
