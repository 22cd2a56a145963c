"""A node notices that the wall clock was set, but not that the machine was suspended."""

import asyncio

import pytest

from flockmq_broker.base.runtime import wall_clock
from tests.support.waiting import until


class Mesh:
    readings = 0

    def set_wall_clock(self, wall_ms, now_ns, *, synchronised, slept_ms):
        self.readings += 1


@pytest.mark.parametrize(
    ("step_ms", "slept_ms", "is_set"),
    [(86_400_000, 0, True), (-5_000, 0, True), (100, 0, False), (9_000, 9_000, False)],
)
async def test_setting_the_clock_is_noticed(monkeypatch, step_ms, slept_ms, is_set):
    shown = {"offset": 0, "suspended": 0}
    monkeypatch.setattr(wall_clock, "_READ_INTERVAL_S", 0.001)
    monkeypatch.setattr(wall_clock, "_offset_ms", lambda: shown["offset"])
    monkeypatch.setattr(wall_clock, "_suspended_ms", lambda: shown["suspended"])
    mesh, noticed = Mesh(), []

    task = asyncio.create_task(wall_clock.keep_wall_clock(mesh, lambda: noticed.append(1)))
    await until(lambda: mesh.readings, "a reading")
    shown.update(offset=step_ms, suspended=slept_ms)
    readings = mesh.readings
    await until(lambda: mesh.readings > readings + 2, "further readings")
    task.cancel()
    assert noticed == [1] * is_set
