"""Messages that a device has moved past reach its subscribers when their origin returns."""

import asyncio

import pytest

from flockmq.testing import LocalFleet, until


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_messages_on_the_disk_of_a_killed_origin_come_once_after_restarts():
    async with LocalFleet("a", "b", "c") as fleet:
        await fleet.kill("b")
        for number in range(3):
            await fleet["a"].publish("t", number, qos=1)
        await fleet.agreed()
        await fleet.kill("a")
        await fleet.restart("c")
        await fleet.restart("b")
        await until(lambda: fleet["b"].statistics().mesh.missing == {"a": (3, True)}, "the hole")
        await fleet.restart("b")
        messages = fleet["b"].messages("t")
        await fleet.restart("a")
        assert [(await anext(messages)).payload for _ in range(3)] == [b"0", b"1", b"2"]
        assert not fleet["b"].statistics().lost.messages
        await fleet.restart("b")
        messages = fleet["b"].messages("t")
        await asyncio.sleep(5)
        await fleet["a"].publish("t", "last", qos=1)
        assert (await anext(messages)).payload == b"last"
        assert not fleet["b"].statistics().mesh.missing
