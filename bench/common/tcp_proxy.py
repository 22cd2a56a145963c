"""A TCP proxy on loopback that delays data, to simulate a radio link or a backhaul.

The delay is the same in both directions. TCP limits how much can be in flight.
"""

from __future__ import annotations

import asyncio
import contextlib
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

__all__ = ["TcpProxy"]

READ_BYTES: Final = 64 * 1024
IN_FLIGHT_MAX: Final = 1_024
"""Reads in flight in one direction."""


class TcpProxy:
    """Forwards connections to a port.

    Args:
        to: The port that it connects to.
        delay_s: The one-way delay.
        watch: Called with the side that has sent data, 0 for the one that has connected, and the data.
    """

    def __init__(
        self, to: int, delay_s: float = 0.0, watch: Callable[[int, bytes], None] | None = None
    ) -> None:
        self._watch = watch
        self._to = to
        self._delay_s = delay_s
        self._tasks: set[asyncio.Task[None]] = set()
        self._writers: list[asyncio.StreamWriter] = []
        self.port = 0
        self.carried_bytes = 0
        """Bytes forwarded in both directions together."""

    async def start(self) -> None:
        """Start listening."""
        self._server = await asyncio.start_server(self._accept, "127.0.0.1", 0)
        self.port = self._server.sockets[0].getsockname()[1]

    async def close(self) -> None:
        """Close everything."""
        self._server.close()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        for writer in self._writers:
            writer.transport.abort()
        await asyncio.gather(
            *(writer.wait_closed() for writer in self._writers), return_exceptions=True
        )

    async def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._writers.append(writer)
        try:
            target_reader, target_writer = await asyncio.open_connection("127.0.0.1", self._to)
        except OSError:
            writer.close()
            return
        self._writers.append(target_writer)
        for side, (source, sink) in enumerate(((reader, target_writer), (target_reader, writer))):
            in_flight: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue(IN_FLIGHT_MAX)
            self._spawn(self._read(side, source, in_flight))
            self._spawn(self._write(in_flight, sink))

    def _spawn(self, work: Coroutine[None, None, None]) -> None:
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _read(
        self,
        side: int,
        source: asyncio.StreamReader,
        in_flight: asyncio.Queue[tuple[float, bytes]],
    ) -> None:
        loop = asyncio.get_running_loop()
        data = b"?"
        while data:
            try:
                data = await source.read(READ_BYTES)
            except ConnectionError:
                data = b""
            if self._watch is not None:
                self._watch(side, data)
            await in_flight.put((loop.time() + self._delay_s, data))

    async def _write(
        self, in_flight: asyncio.Queue[tuple[float, bytes]], sink: asyncio.StreamWriter
    ) -> None:
        loop = asyncio.get_running_loop()
        with contextlib.suppress(ConnectionError):
            while True:
                due_s, data = await in_flight.get()
                if due_s > loop.time():
                    await asyncio.sleep(due_s - loop.time())
                if not data:
                    break
                sink.write(data)
                self.carried_bytes += len(data)
                await sink.drain()
        sink.close()
