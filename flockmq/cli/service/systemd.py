"""Integration with systemd: the notification protocol (man sd_notify), the journal, and the installed service.

A device notifies systemd when it is ready, and then regularly while its event loop runs; if the loop hangs, systemd
restarts the device. Without the variables that systemd sets for a service, nothing is sent.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
import sys
from typing import TYPE_CHECKING, Final

from flockmq.cli.service.service_files import CONFIG, UNIT
from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.contract.text.typed_values import exists

if TYPE_CHECKING:
    from pathlib import Path

KEEPALIVES_PER_TIMEOUT: Final = 3
"""Keep-alives sent per watchdog timeout; man sd_watchdog_enabled recommends two."""


class SystemdNotifier:
    """Sends notifications to systemd, if it started this process."""

    def __init__(self) -> None:
        address = os.environ.get("NOTIFY_SOCKET", "")
        # `@` marks an abstract socket, whose address starts with NUL.
        self._address = "\0" + address[1:] if address.startswith("@") else address
        timeout_us = os.environ.get("WATCHDOG_USEC", "")
        for_us = os.environ.get("WATCHDOG_PID", str(os.getpid())) == str(os.getpid())
        self._timeout_s = int(timeout_us) / 1e6 if for_us and timeout_us.isdecimal() else 0.0

    def notify(self, state: str) -> None:
        """Send READY=1, WATCHDOG=1 or STOPPING=1."""
        if not self._address:
            return
        with (
            contextlib.suppress(OSError),
            socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notified,
        ):
            notified.sendto(state.encode(), socket.MSG_DONTWAIT, self._address)

    async def send_keepalives(self) -> None:
        """Send WATCHDOG=1 until cancelled, if the service has a watchdog."""
        while self._timeout_s:
            self.notify("WATCHDOG=1")
            await asyncio.sleep(self._timeout_s / KEEPALIVES_PER_TIMEOUT)


def how_to_start(config: Path) -> str:
    """Return advice on starting the device: by `systemctl` if the installed service uses this device.toml."""
    try:
        command = f" run --config {config.absolute()}\n"
        if command in UNIT.read_text(encoding="utf-8"):
            return "`sudo systemctl enable --now flockmq`, or restart the service if it is already running"
    except (OSError, ValueError):
        pass  # no service is installed, or its unit file is not flockmq's
    return "`flockmq run`" if config == CONFIG else f"`flockmq run --config {config}`"


def refer_to_service(config: Path) -> None:
    """Raise `ConfigError` if `flockmq run` has no device.toml here, but this machine has the service."""
    if config == CONFIG and not exists(config) and exists(UNIT):
        raise ConfigError(
            "there is no device.toml here, and this board's device is a service; start it with "
            "`sudo systemctl enable --now flockmq`, or apply changes with `sudo systemctl restart flockmq`"
        )


def is_journal() -> bool:
    """Return whether standard error goes to the journal."""
    try:
        file = os.fstat(sys.stderr.fileno())
    except (OSError, ValueError):
        return False
    return os.environ.get("JOURNAL_STREAM") == f"{file.st_dev}:{file.st_ino}"
