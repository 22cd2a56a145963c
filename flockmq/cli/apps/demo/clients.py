"""The MQTT clients of a demo. They connect again and again, since their device may be killed at any moment."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
import socket
from typing import TYPE_CHECKING, Any, Final

import aiomqtt

from flockmq.cli.apps.demo.ports import HOST
from flockmq.cli.apps.demo.process import run_until_one_ends
from flockmq_broker.api.runtime import time_limit

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Coroutine

    from paho.mqtt.client import Client as PahoClient

CONNECT_S: Final = 10.0
"""Timeout for connecting. A device answers at once, unless it is killed meanwhile."""
RECONNECT_S: Final = 0.3
"""The pause between attempts to connect. A device takes a few seconds to start."""
_SILENT: Final = logging.Logger("mqtt", logging.CRITICAL)  # noqa: LOG001 - outside the tree of loggers
"""The clients' logger. They would report each killed device as an error."""


class _Client(aiomqtt.Client):
    """A client whose device may be killed at any moment."""

    def _on_socket_register_write(self, client: PahoClient, userdata: object, sock: Any) -> None:  # noqa: ARG002 - paho's signature
        # aiomqtt 2.5 also watches a socket that was closed meanwhile, and asyncio prints a traceback.
        def watch() -> None:
            if sock.fileno() >= 0:
                self._loop.add_writer(sock.fileno(), client.loop_write)

        self._loop.call_soon_threadsafe(watch)


@contextlib.asynccontextmanager
async def connected(port: int, name: str) -> AsyncIterator[aiomqtt.Client]:
    """Connect a client to a device once. Raises `aiomqtt.MqttError` or `TimeoutError`."""
    no_delay = socket.IPPROTO_TCP, socket.TCP_NODELAY, 1
    # aiomqtt's own timeouts use `wait_for`, which can swallow a cancellation in Python 3.11.
    client = _Client(
        HOST, port, identifier=name, timeout=math.inf, socket_options=[no_delay], logger=_SILENT
    )
    async with time_limit(CONNECT_S) as connecting, client:
        connecting.reschedule(None)
        yield client


async def keep_connected(
    port: int, name: str, *uses: Callable[[aiomqtt.Client], Coroutine[None, None, None]]
) -> None:
    """Run functions with a client of a device, and again with a new one whenever the connection has ended."""
    task = asyncio.current_task()
    assert task is not None, "this runs in a task"
    while not task.cancelling():  # an error while disconnecting replaces the cancellation
        with contextlib.suppress(aiomqtt.MqttError, TimeoutError):
            async with connected(port, name) as client:
                await run_until_one_ends(*(use(client) for use in uses))
        await asyncio.sleep(RECONNECT_S)
