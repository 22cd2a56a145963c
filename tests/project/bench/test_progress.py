"""What a benchmark says while it runs."""

import asyncio

import pytest

from bench.common.progress import EVERY_S, in_parts, note_step, show_steps


@pytest.mark.virtual_time
async def test_progress_says_how_many_parts_are_done(capsys):
    showing = asyncio.create_task(show_steps())
    for _ in in_parts({"flockmq": 1, "zenoh": 2}.items()):
        note_step("c: begin")
        await asyncio.sleep(EVERY_S + 1)
    showing.cancel()
    assert capsys.readouterr().err == "10 s: part 1 of 2, flockmq\n20 s: part 2 of 2, zenoh\n"
