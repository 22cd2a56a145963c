"""Ground that is checked while the model computes gives the same command as ground that is checked afterwards."""

import asyncio
import time

import pytest

from flockmq_agent.core.parts.events import Origin
from tests.features.hall.commands.drives import CRAWL, FULL, Drive, area

pytestmark = pytest.mark.virtual_time

WATCHED = {"range_m": 4, "view_deg": 120}


async def command_after(inference_s, watched, *, checks_ahead):
    """Return the last message of a robot whose distant ground has a scan that holds for another 50 ms."""
    drive = Drive(safe="low", watched=watched)
    drive.sees("lidar", covers=area(-9, -9, 2.95, 9))
    drive.sees("camera", covers=area(-9, -9, 9, 9))
    await drive.speed(0.7)
    del drive.scans["camera"]
    await drive.speed(0.4)
    await asyncio.sleep(0.05)
    basis, now_ns, sent = drive.command.origin.basis, time.monotonic_ns(), len(drive.sent)
    if checks_ahead:
        drive.command.check_ground(basis)
    assert len(drive.sent) == sent
    await asyncio.sleep(inference_s)
    drive.command.on_value(FULL, Origin(now_ns, now_ns, basis))
    return drive.sent[-1]


@pytest.mark.parametrize(
    ("inference_s", "watched", "speed"),
    [
        (0.01, WATCHED, FULL),
        (0.06, WATCHED, CRAWL),
        (0.06, WATCHED | {"reach": [[1, 0], [4, FULL]]}, 1.05),
    ],
)
async def test_scan_keeps_ageing_during_the_inference(inference_s, watched, speed):
    ahead = await command_after(inference_s, watched, checks_ahead=True)
    assert ahead == await command_after(inference_s, watched, checks_ahead=False)
    assert ahead[0] == pytest.approx(speed, abs=0.051)
