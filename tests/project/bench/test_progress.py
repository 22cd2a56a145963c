"""What a benchmark says while it runs."""

import asyncio

import pytest

from bench.common.progress import EVERY_S, in_parts, show_steps


@pytest.mark.virtual_time
async def test_progress_says_how_many_parts_are_done(capsys, monkeypatch):
    monkeypatch.setattr("bench.common.progress._positions", {})
    showing = asyncio.create_task(show_steps())
    for _ in in_parts({"flockmq": 1, "zenoh": 2}.items()):
        for _ in in_parts(range(2), "window"):
            await asyncio.sleep(EVERY_S + 1)
    showing.cancel()
    assert capsys.readouterr().err.splitlines() == [
        "10 s: part 1 of 2, flockmq; window 1 of 2",
        "20 s: part 1 of 2, flockmq; window 2 of 2",
        "30 s: part 2 of 2, zenoh; window 1 of 2",
        "40 s: part 2 of 2, zenoh; window 2 of 2",
    ]
