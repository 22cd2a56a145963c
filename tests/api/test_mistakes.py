"""Mistakes in programs are named: wrong arguments, and use before the start or after the stop."""

import asyncio
import math
import time

import pytest

import flockmq
from flockmq.testing import LocalFleet, until

NEAR = flockmq.Neighbour("b", "127.0.0.1", 1)


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_wrong_arguments_are_named():
    async with LocalFleet("a") as fleet:
        node, device = fleet["a"], await fleet.add_device({"device": "d"})
        for each in (node, device):
            with pytest.raises(TypeError, match="the topic must be a string, not b'door'"):
                await each.publish(b"door", "open")
            with pytest.raises(TypeError, match="the topic filter must be a string"):
                each.messages(["door", "lamp"])
            with pytest.raises(TimeoutError, match="no link to c after 5 s: one of the two"):
                await each.linked("c", timeout=5)
            with pytest.raises(TypeError, match="timeout must be a number of seconds"):
                await flockmq.Calls(each).call("a", "add", timeout=None)
        with pytest.raises(flockmq.ConfigError, match="dial was given 'b'; write"):
            node.dial("b")
        with pytest.raises(flockmq.ConfigError, match="write a list"):
            flockmq.Node("c", neighbours=NEAR)
        with pytest.raises(flockmq.ConfigError, match="is not a sensor"):
            await fleet.add_device({"device": "e"}, sensor=print)
        with pytest.raises(ValueError, match="put plain text into a value"):
            await flockmq.Calls(node).call("d", "say", "hello")
        with pytest.warns(RuntimeWarning, match="nobody can call 'go_home'"):
            flockmq.Calls(node).serve("go_home", print)
        with pytest.raises(flockmq.CallTimeout, match="its site is not town"):
            await flockmq.Calls(node, site="town").call("d", "add")


@pytest.mark.virtual_time
async def test_use_before_the_start_and_after_the_stop_is_named():
    node = flockmq.Node("a", port=0)
    with pytest.warns(RuntimeWarning, match="a has not started"), pytest.raises(TimeoutError):
        await node.linked("b", timeout=1)
    async with node:
        waiting = asyncio.create_task(node.linked("b"))
    with pytest.raises(flockmq.ConfigError, match="a was stopped"):
        await waiting
    with pytest.raises(flockmq.ConfigError, match="a was stopped"):
        node.dial(NEAR)
    with pytest.raises(flockmq.Unreachable, match="a was stopped"):
        await flockmq.Calls(node).call("b", "add")
    with pytest.raises(flockmq.NotStarted, match="only while the broker is running"):
        _ = node.port


@pytest.mark.parametrize(
    ("reading", "distance_m", "text"),
    [
        ({"ranges_m": [1.0, math.inf]}, 1.0, "ranges_m[1] is infinity; write None"),
        ({}, math.inf, "distance_m is inf; leave out"),
        (None, None, "the sensor yields {'x_m': 1}; yield flockmq.Observation("),
    ],
)
@pytest.mark.virtual_time
async def test_what_a_sensor_gets_wrong_is_named(reading, distance_m, text, caplog):
    class Lidar:
        ttl_ms = 1_000

        async def observations(self):
            seen = (flockmq.Sighting("wall", "wall", "", distance_m),)
            right = flockmq.Observation(time.monotonic_ns(), reading, seen, name="scan")
            yield {"x_m": 1} if reading is None else right

    async with LocalFleet() as fleet:
        await fleet.add_device({"device": "d"}, sensor=Lidar())
        await until(lambda: text in caplog.text, text, timeout=1)
