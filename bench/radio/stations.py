"""What the cameras of all systems have in common, and the robots."""

from __future__ import annotations

import abc
import asyncio
import time
from typing import Any, Final

from bench.common.role import BenchRole
from bench.common.waiting import until
from bench.radio.namespaces import CAMERA_ADDRESS, enter

__all__ = ["FILE_BYTES", "PERIOD_S", "Camera", "Robot"]

PERIOD_S: Final = 0.1
FILE_BYTES: Final = 10_000_000
FILE_PORT: Final = 8_000
SETTLING_COMMANDS: Final = 20
SETTLING_S: Final = 60.0


class Camera(BenchRole, abc.ABC):
    """Scans ten times a second, and serves a file over plain TCP."""

    async def open(self, *, namespace: str, **settings: Any) -> None:
        """Start."""
        enter(namespace)
        await self._connect(settings)
        self._scans_s: list[float] = []
        self._server = await asyncio.start_server(self._serve_file, CAMERA_ADDRESS, FILE_PORT)
        self._scanning = asyncio.create_task(self._scan())

    async def scans(self) -> list[float]:
        """Return the time of each scan, by its number."""
        return self._scans_s

    @abc.abstractmethod
    async def _connect(self, settings: dict[str, Any]) -> None:
        """Start the system."""

    @abc.abstractmethod
    def _send(self, number: int) -> None:
        """Hand a scan to the system."""

    async def _scan(self) -> None:
        scans_s = self._scans_s
        while True:
            scans_s.append(time.monotonic())
            self._send(len(scans_s) - 1)
            await asyncio.sleep(scans_s[0] + len(scans_s) * PERIOD_S - time.monotonic())

    def _serve_file(self, _reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(bytes(FILE_BYTES))
        writer.close()


class Robot(BenchRole, abc.ABC):
    """Records the commands of its motor."""

    async def open(self, *, namespace: str, **settings: Any) -> None:
        """Start."""
        enter(namespace)
        self._commands: list[tuple[float, int | None]] = []
        await self._connect(settings)

    async def drives(self) -> bool:
        """Wait for an unbroken series of real commands, and return whether it came."""

        def is_steady() -> bool:
            last = self._commands[-SETTLING_COMMANDS:]
            return sum(number is not None for _, number in last) == SETTLING_COMMANDS

        return await until(is_steady, within_s=SETTLING_S, every_s=PERIOD_S)

    async def download(self) -> None:
        """Start to download the camera's file, as another program on the robot would."""
        loop = asyncio.get_running_loop()
        self._download = await loop.create_connection(asyncio.Protocol, CAMERA_ADDRESS, FILE_PORT)

    async def commands(self) -> list[tuple[float, int | None]]:
        """Return the time of each command, with the number of its scan, or None for the fallback."""
        return self._commands.copy()

    @abc.abstractmethod
    async def _connect(self, settings: dict[str, Any]) -> None:
        """Start the system."""

    def _command(self, number: int | None) -> None:
        self._commands.append((time.monotonic(), number))
