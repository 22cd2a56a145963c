"""A program's setting may have a name like one of flockmq's own."""

import asyncio

from flockmq.testing import LocalFleet


async def test_unknown_name_is_set_with_a_warning(call):
    async with LocalFleet() as fleet:
        port = (await fleet.add_device({"device": "a"})).port
        done = await asyncio.to_thread(call, "setting", "set", "flockmq-note", "4711", "-p", port)
        assert (done.code, done.err.startswith("warning: only your own programs")) == (0, True)
        assert "4711" in (await asyncio.to_thread(call, "setting", "show", "-p", port)).out
