"""Camera and robot as a user would write them on zenoh or Mosquitto, with the default time-outs of each.

They neither encrypt nor track nor run a model. The robot falls back when no scan has arrived for AGE_MAX_S: without
synchronised clocks, it cannot tell how long a scan was on its way.
"""

from __future__ import annotations

import asyncio
import subprocess
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from bench.common.processes import program
from bench.loop.transports import MqttTransport, ZenohTransport
from bench.radio.namespaces import CAMERA_ADDRESS
from bench.radio.scores import AGE_MAX_S
from bench.radio.stations import PERIOD_S, Camera, Robot

if TYPE_CHECKING:
    from bench.loop.transports import Transport

__all__ = ["HandWrittenCamera", "HandWrittenRobot"]

PORT: Final = 7_447
SCAN_BYTES: Final = 600
"""About the size of flockmq's report of the same scene."""
_MOSQUITTO: Final = f"listener {PORT}\nallow_anonymous true\nset_tcp_nodelay true\n"


class HandWrittenCamera(Camera):
    """Publishes each scan's number. Its setting `protocol` is mqtt, or for zenoh tcp or udp."""

    _broker: subprocess.Popen[bytes] | None = None
    _transport: Transport

    async def close(self) -> None:
        """Stop."""
        if self._broker is not None:
            self._broker.terminate()
        self._transport.close()

    async def _connect(self, settings: dict[str, Any]) -> None:
        if (protocol := settings["protocol"]) != "mqtt":
            self._transport = ZenohTransport(
                PORT, None, "nothing", _ignore, f"{protocol}/{CAMERA_ADDRESS}"
            )
            return
        self._broker = _start_mosquitto(Path(settings["folder"]))
        while self._broker.poll() is None:
            try:
                self._transport = MqttTransport(PORT, "nothing", _ignore)
            except ConnectionError:
                await asyncio.sleep(PERIOD_S)
            else:
                return
        raise ConnectionError(f"mosquitto has ended with status {self._broker.returncode}")

    def _send(self, number: int) -> None:
        self._transport.publish("scans/camera", (b"%d" % number).ljust(SCAN_BYTES))


class HandWrittenRobot(Robot):
    """Takes each scan as a command."""

    _transport: Transport

    async def close(self) -> None:
        """Stop."""
        self._transport.close()

    async def _connect(self, settings: dict[str, Any]) -> None:
        self._loop = asyncio.get_running_loop()
        self._watchdog = self._loop.call_soon(self._command, None)
        if (protocol := settings["protocol"]) == "mqtt":
            self._transport = MqttTransport(PORT, "scans", self._receive, CAMERA_ADDRESS)
        else:
            self._transport = ZenohTransport(
                None, PORT, "scans", self._receive, f"{protocol}/{CAMERA_ADDRESS}"
            )

    def _receive(self, _topic: str, payload: bytes) -> None:
        self._loop.call_soon_threadsafe(self._drive, int(payload))

    def _drive(self, number: int) -> None:
        self._command(number)
        self._watchdog.cancel()
        self._watchdog = self._loop.call_later(AGE_MAX_S, self._command, None)


def _start_mosquitto(folder: Path) -> subprocess.Popen[bytes]:
    config = folder / "mosquitto.conf"
    config.write_text(_MOSQUITTO)
    return subprocess.Popen([str(program("mosquitto")), "-c", config], stdin=subprocess.DEVNULL)


def _ignore(_topic: str, _payload: bytes) -> None:
    pass
