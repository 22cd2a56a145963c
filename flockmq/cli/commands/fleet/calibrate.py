"""`flockmq fleet calibrate`: lets a camera calibrate itself from the fleet, and saves the result on request."""

from __future__ import annotations

import asyncio
import json
import shlex
import sys
from typing import TYPE_CHECKING, Final

import msgspec
import typer

from flockmq.cli.output.text import print_line
from flockmq.features.cameras.calibration.service import (
    SERVICE,
    CalibrationProgress,
    CalibrationRequest,
)
from flockmq.features.commissioning import save
from flockmq.models.publishing.device_calls import DeviceCalls
from flockmq_agent.contract.errors import SensorError
from flockmq_agent.contract.text.printable import printable
from flockmq_agent.core.interfaces.commissioning import camera_setting
from flockmq_agent.core.signed_documents.retained import fetch_retained
from flockmq_agent.fleet.settings.publishing import SettingChange
from flockmq_broker.api.topics import is_id

if TYPE_CHECKING:
    from flockmq_agent.core.signed_documents.access import FleetAccess

ASK_S: Final = 1.0
REPEAT_S: Final = 10
"""The intervals at which the camera is asked, and at which an unchanged answer is printed."""


async def calibrate(access: FleetAccess, camera: str, *, saves: bool) -> None:
    """Print the progress and the proposal of a camera, which is `DEVICE` or `DEVICE/SENSOR`.

    Raises:
        FlockmqError: The camera is unknown, has found no calibration, or that cannot be saved.
    """
    device, _, sensor = camera.partition("/")
    if not is_id(device) or not is_id(sensor or device):
        raise SensorError(
            f"{camera!r} is not a camera; write DEVICE or DEVICE/SENSOR, as flockmq status shows them"
        )
    progress = await _follow(access, device, sensor)
    if progress.proposal is None:
        raise SensorError(f"{camera} could not be calibrated: {printable(progress.text)}")
    values = progress.proposal.values
    print_line(str(progress.proposal))
    change = SettingChange(
        camera_setting(printable(progress.sensor)), json.dumps(values), device=device
    )
    if saves or (sys.stdin.isatty() and typer.confirm("Save this calibration?")):
        saved = await save(access, change)
        print_line(f"{saved.name} is set for device {device}, counter {saved.counter}")
    else:
        print_line("Nothing has changed. To save this calibration, run:")
        print_line(
            shlex.join(["flockmq", "setting", "set", change.name, change.value, "--device", device])
        )


async def _follow(access: FleetAccess, device: str, sensor: str) -> CalibrationProgress:
    """Start a calibration, and print its progress until it is over."""
    fleet = await fetch_retained(access, ["flock/v1/+/status/+"])
    if not any(topic.endswith(f"/status/{device}") for topic in fleet.retained):
        raise SensorError(f"the fleet has no device {device}; flockmq status lists its devices")
    async with access.connect() as client:
        calls = DeviceCalls(client, access, fleet, failure="has no camera")
        await calls.subscribe()
        shown: CalibrationProgress | None = None
        while True:
            request = msgspec.json.encode(CalibrationRequest(sensor, start=shown is None))
            progress = await calls.call(device, SERVICE, request, CalibrationProgress)
            if progress.is_over:
                return progress
            if (
                shown is None
                or progress.text != shown.text
                or progress.seconds >= shown.seconds + REPEAT_S
            ):
                shown = progress
                print_line(f"{progress.seconds:3} s  {printable(progress.text)}")
            await asyncio.sleep(ASK_S)
