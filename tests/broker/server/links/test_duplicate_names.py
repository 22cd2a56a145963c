"""Two devices with one name on real links: the first one stays, both report it, and a restart takes no longer."""

import asyncio
import shutil
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import pairwise

import pytest

from flockmq_broker.server.links.link import Neighbour
from tests.broker.node.fleet import Listener, established, start
from tests.support.waiting import until


@asynccontextmanager
async def fleet(directory, *hubs):
    """Start hubs in a row; yields them and a function that starts a device at one of them."""
    async with AsyncExitStack() as stack:

        async def boot(name, place, *neighbours):
            (directory / place).mkdir(exist_ok=True)
            node = await start(name, directory / place, neighbours)
            stack.push_async_callback(stop, node)
            return node

        nodes = [await boot(name, name) for name in hubs]
        for one, other in pairwise(nodes):
            one.dial(Neighbour(other.device, "127.0.0.1", other.port))
            await until(lambda one=one, other=other: other.device in established(one), "a link")
        yield nodes, boot


async def stop(node):
    if not node._turn.closed:
        await node.stop()


def problem(node):
    return node.statistics().name_problem


@pytest.mark.slow
async def test_first_device_stays_while_it_answers(tmp_path):
    async with fleet(tmp_path, "hub") as ([hub], boot):
        listener = Listener(hub)
        first = await boot("twin", "first", hub)
        await until(lambda: "twin" in established(hub), "the first link")
        second = await boot("twin", "second", hub)
        await until(lambda: "already in the mesh" in problem(second), "the second one to say why")
        await until(lambda: "asks for links" in problem(first), "the first one to say why")
        assert "--name" in problem(second)
        failures = second.statistics
        await until(lambda: "already" in failures().dial_failures.get("hub", ""), "a reason")
        for number in range(5):
            await first.publish("t", b"first %d" % number, qos=1)
            await second.publish("t", b"second %d" % number, qos=1)
        await until(lambda: len(listener.payloads("t")) == 5, "all of the first one")
        assert listener.payloads("t") == [b"first %d" % number for number in range(5)]
        assert established(first) == {"hub"}
        await first.stop()
        await until(lambda: "hub" in established(second), "the second one to be let in")


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_refused_clone_works_under_a_name_of_its_own(tmp_path):
    async with fleet(tmp_path, "hub") as ([hub], boot):
        listener = Listener(hub)
        first = await boot("twin", "first", hub)
        await first.publish("t", b"before", qos=1)
        await until(lambda: listener.payloads("t"), "the first message")
        await first.stop()
        shutil.copytree(tmp_path / "first", tmp_path / "second")
        first = await boot("twin", "first", hub)
        await until(lambda: "twin" in established(hub), "the first link")
        await asyncio.sleep(100)  # so that the clone gets a higher incarnation
        second = await boot("twin", "second", hub)
        await until(lambda: "a name of its own" in problem(second), "the advice")
        await second.publish("t", b"clone", qos=1)
        await second.stop()
        (tmp_path / "second/twin").rename(tmp_path / "second/gate")
        await (await boot("gate", "second")).stop()
        at_gate = Listener(await boot("gate", "second", hub))
        await until(lambda: b"clone" in listener.payloads("t"), "the clone's message")
        await first.publish("t", b"after", qos=1)
        await until(lambda: b"after" in at_gate.payloads("t"), "the original's message")
        assert listener.payloads("t") == [b"before", b"clone", b"after"]
        assert "incarnation_raised" not in first.statistics().mesh.counters
        assert not hub.statistics().mesh.missing


@pytest.mark.slow
async def test_namesakes_without_a_common_neighbour_are_found(tmp_path):
    async with fleet(tmp_path, "a", "b", "c") as ((a, _, c), boot):
        first = await boot("twin", "first", a)
        await until(lambda: "twin" in established(a), "the first link")
        second = await boot("twin", "second", c)
        await until(lambda: "already in the mesh" in problem(second), "the second one to say why")
        await until(lambda: "asks for links" in problem(first), "the first one to say why")
        assert "twin" in established(a)


async def test_connection_left_over_from_a_power_cut_is_replaced(tmp_path):
    """The old process is gone, and its neighbour does not know yet."""

    async with fleet(tmp_path, "hub", "other") as ([hub, _], boot):
        first = await boot("twin", "first", hub)
        await until(lambda: "twin" in established(hub), "the first link")
        first.fault_switch.silence(["hub"])
        second = await boot("twin", "second", hub)
        await until(lambda: "hub" in established(second), "the second one to be let in")
        assert not problem(second)
