"""A node reads the wall clock regularly, and tells the mesh for how long the machine was suspended."""

import asyncio
import time

import pytest

from flockmq_broker.base.runtime import wall_clock
from flockmq_broker.mesh.clocks.ticks import Seconds


class Mesh:
    def __init__(self):
        self.slept_ms, self.seconds = [], Seconds(time.monotonic_ns())

    def set_wall_clock(self, wall_ms, now_ns, *, synchronised, slept_ms):
        self.slept_ms.append(slept_ms)


@pytest.mark.virtual_time
async def test_suspension_is_reported_once(monkeypatch):
    suspended_ms = iter([0, 0, 9_000, 9_000])
    monkeypatch.setattr(wall_clock, "suspended_ms", lambda: next(suspended_ms))
    mesh, readings = Mesh(), []
    task = asyncio.create_task(wall_clock.keep_wall_clock(mesh, lambda: readings.append(1)))
    await asyncio.sleep(3.5)
    task.cancel()
    assert mesh.slept_ms == [0, 9_000, 0]
    assert len(readings) == 3


@pytest.mark.parametrize(("text", "time_ms"), [("17\n", 17_000), ("", None), (None, None)])
def test_real_time_clock_is_read_if_the_kernel_has_one(tmp_path, monkeypatch, text, time_ms):
    monkeypatch.setattr(wall_clock.sys, "platform", "linux")
    monkeypatch.setattr(wall_clock, "_REAL_TIME_CLOCK", path := tmp_path / "since_epoch")
    if text is not None:
        path.write_text(text)
    assert wall_clock.hardware_ms() == time_ms
