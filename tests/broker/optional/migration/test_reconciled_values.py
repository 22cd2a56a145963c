"""A retained value that devices get by comparing their maps, outside of any stream, reaches a client that moves."""

import asyncio
import time

import pytest

from flockmq_broker.mesh.retained_map.retained_map import RetainedEntry, retained_message


def compare(site, device, payload, topic="t"):
    """Give a device a value as a neighbour does whose map differs. Others get it with their next comparison."""
    mesh = site[device]._mesh
    message = retained_message(
        topic, RetainedEntry(0, mesh.clock(time.monotonic_ns()), "x", payload, 1)
    )
    assert mesh._merger.retain("x", message, 0, 0, reconciled=True)
    mesh._state.deliver("x", 0, [message])
    site[device].request_flush()


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("payload", [b"new", b""])
@pytest.mark.parametrize("wait_s", [0, 20])
@pytest.mark.virtual_time
async def test_value_comes_once_whether_or_not_the_old_device_has_it_yet(site, payload, wait_s):
    await site.boot("abc")
    client, device = await site.subscribed("a"), site.other_than("a", site.keeper_of("a"))
    await client.leave()
    await site.publish("a", [b"old"], retained=True)
    compare(site, device, payload)
    compare(site, device, b"not wanted", "u")
    await asyncio.sleep(wait_s)
    assert await client.connect(device)
    await asyncio.sleep(20)
    assert client.got == [b"old", payload]


@pytest.mark.slow
@pytest.mark.parametrize("is_replaced", [False, True])
@pytest.mark.virtual_time
async def test_copy_keeps_a_value_that_no_report_can_cover(site, is_replaced):
    await site.boot("ab")
    client = await site.subscribed("a")
    await client.leave()
    await asyncio.sleep(1)
    compare(site, "b", b"new")
    await asyncio.sleep(20)
    if is_replaced:
        await site.publish("b", [b"newer"], retained=True)
    await site.kill("a")
    await site.stop("b")
    await site.boot("b")
    assert await client.connect("b")
    await asyncio.sleep(0.1)
    assert (client.got, site.lost("b")) == ([b"newer" if is_replaced else b"new"], [])
