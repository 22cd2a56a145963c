"""Clients get what they subscribe to at another site, through a real broker."""

import asyncio
import itertools
import json
import time

import aiomqtt
import msgspec
import pytest

from flockmq.device import Device
from flockmq.features.sites.part import SitesPart
from flockmq.features.sites.remote_subscriptions import READINGS_SERVICE, SERVICE
from flockmq_agent.contract.messages import encode
from flockmq_agent.contract.payloads.junction import JunctionReading
from flockmq_agent.core.config.device_config import (
    BrokerConfig,
    Config,
    ModelConfig,
    NeighbourConfig,
)
from flockmq_broker.base.errors import CallFailed
from flockmq_broker.security.acl.permissions import client_may_publish
from flockmq_broker.server.links.link import Neighbour
from flockmq_broker.services.rpc.calls import RpcEndpoint
from tests.broker.optional.bridge.brokers import foreign, needs_mosquitto, needs_nats
from tests.features.sites.fleets import backbone, obstacle, site, wishes, without_ttl
from tests.support.waiting import DEADLINE_S, until

BROKERS = [
    pytest.param("mosquitto", marks=needs_mosquitto),
    pytest.param("nats", marks=needs_nats),
]


async def first(client, wanted):
    """The first message for which `wanted` is true."""
    async with asyncio.timeout(DEADLINE_S):
        async for message in client.messages:
            if wanted(message):
                return message
    raise AssertionError("the connection has ended")


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("kind", BROKERS)
async def test_client_gets_the_current_state_and_changes_of_another_site(tmp_path, kind):
    async with (
        foreign(kind, tmp_path) as broker,
        site(tmp_path, "north", ["n-1"], ["n-2"], port=broker.port) as north,
        site(tmp_path, "south", ["s-1"], ["s-2"], port=broker.port) as south,
    ):
        topic = "flock/v1/north/obstacle/n-2/seen-1"
        await north["n-2"].node.publish(topic, obstacle())
        async with aiomqtt.Client("127.0.0.1", south["s-2"].node.port) as client:
            await client.subscribe("flock/v1/north/obstacle/#", qos=1)
            current = await first(client, lambda message: str(message.topic) == topic)
            await north["n-1"].node.publish("flock/v1/north/obstacle/n-1/seen-2", obstacle("car"))
            change = await first(client, lambda message: b"car" in message.payload)
        async with aiomqtt.Client("127.0.0.1", south["s-1"].node.port) as client:
            await client.subscribe("flock/v1/+/obstacle/#", qos=1)
            await south["s-1"].node.publish("flock/v1/south/obstacle/s-1/seen-3", obstacle("dog"))
            own = await first(client, lambda _: True)
        current, change, own = current.payload, str(change.topic), str(own.topic)
    assert without_ttl(current) == without_ttl(obstacle())
    assert change == "flock/v1/north/obstacle/n-1/seen-2"
    assert own == "flock/v1/south/obstacle/s-1/seen-3"


@pytest.mark.slow
@needs_mosquitto
async def test_model_uses_a_junction_of_another_site(tmp_path):
    """The road network calls it `north/n-1`."""
    approaches = [{"upstream": upstream} for upstream in ("north/n-1", None, None, None)]
    network = tmp_path / "network.json"
    network.write_text(json.dumps({"junctions": [{"id": "s-1", "approaches": approaches}]}))
    model = ModelConfig(options={"network": str(network)})
    reading = JunctionReading(
        7.0, 0, standing=(1, 2, 3, 4), vehicles=(5, 5, 5, 5), speed_mps=(), at_ms=1
    )

    async with (
        foreign("mosquitto", tmp_path) as broker,
        site(tmp_path, "north", ["n-1"], port=broker.port) as north,
        site(tmp_path, "south", ["s-1"], port=broker.port, model=model) as south,
    ):

        def heard():
            north["n-1"].node.publish_nowait("flock/v1/north/sensor/n-1/junction", encode(reading))
            return ("north/n-1", "junction") in south["s-1"].world.snapshot().all_readings

        await until(heard, "the reading of the north")
        world = south["s-1"].world.snapshot()
    assert world.all_readings["north/n-1", "junction"].message["standing"] == [1, 2, 3, 4]
    assert set(world.states(time.monotonic_ns())) == {"s-1"}


@pytest.mark.slow
@needs_mosquitto
async def test_filter_that_cannot_be_served_harms_no_other(tmp_path):
    async def story():
        async with (
            foreign("mosquitto", tmp_path) as broker,
            site(tmp_path, "north", ["n-1"], port=broker.port) as north,
            site(tmp_path, "south", ["s-1"], port=broker.port) as south,
        ):
            topic = "flock/v1/north/obstacle/n-1/seen-1"
            await north["n-1"].node.publish(topic, obstacle())
            async with aiomqtt.Client("127.0.0.1", south["s-1"].node.port) as client:
                await client.subscribe("flock/v1/north/" + "x" * 1_000)
                await client.subscribe("flock/v1/north/obstacle/#", qos=1)
                return await first(client, lambda _: True)

    assert without_ttl((await story()).payload) == without_ttl(obstacle())


@pytest.mark.slow
@pytest.mark.parametrize("kind", BROKERS)
async def test_readings_come_once_whoever_else_looks(tmp_path, kind):
    """Another client's filters overlap, and some brokers send a message for each of them."""

    async with (
        foreign(kind, tmp_path) as broker,
        site(tmp_path, "north", ["n-1"], port=broker.port) as north,
        site(tmp_path, "south", ["s-1"], port=broker.port) as south,
        aiomqtt.Client("127.0.0.1", south["s-1"].node.port) as program,
    ):
        got, number = [], itertools.count()

        async def count():
            nonlocal got
            async for message in program.messages:
                got += [message.payload]

        async def flow(what):
            """Publish until some more have arrived."""
            before = len(got)

            def more():
                payload = b'{"number":%d}' % next(number)
                north["n-1"].node.publish_nowait("flock/v1/north/sensor/n-1/door", payload)
                return len(got) > before + 5

            await until(more, what)

        await program.subscribe("flock/v1/north/sensor/#")
        counting = asyncio.create_task(count())
        await flow("readings")
        async with aiomqtt.Client("127.0.0.1", south["s-1"].node.port) as other:
            await other.subscribe("flock/v1/north/+/n-1/#")
            await until(lambda: len(wishes(south["s-1"])) == 2, "the other wish")
            await flow("readings while the site is asked")
            await first(other, lambda message: b"number" in message.payload)
            await flow("readings while another client looks")
        await until(lambda: len(wishes(south["s-1"])) == 1, "the end of the other wish")
        await flow("readings afterwards")
        counting.cancel()
    assert len(got) == len(set(got)) > 10


@pytest.mark.slow
@needs_mosquitto
async def test_end_of_an_obstacle_is_told_after_the_broker_was_away(tmp_path):
    async def story():
        gone = obstacle(version=2).replace(b"present", b"gone")
        async with (
            foreign("mosquitto", tmp_path) as broker,
            site(tmp_path, "north", ["n-1"], port=broker.port) as north,
            site(tmp_path, "south", ["s-1"], port=broker.port) as south,
            aiomqtt.Client("127.0.0.1", south["s-1"].node.port) as client,
        ):
            topic, node = "flock/v1/north/obstacle/n-1/leak", north["n-1"].node
            await client.subscribe("flock/v1/north/obstacle/#", qos=1)
            await node.publish(topic, obstacle())
            await first(client, lambda message: b"present" in message.payload)
            await broker.kill()
            await node.publish(topic, gone)
            await broker.start()
            return await first(client, lambda message: b"gone" in message.payload)

    assert str((await story()).topic) == "flock/v1/north/obstacle/n-1/leak"


@pytest.mark.slow
@needs_mosquitto
async def test_kept_session_gets_what_happened_at_another_site(tmp_path):
    async with (
        foreign("mosquitto", tmp_path) as broker,
        site(tmp_path, "north", ["n-1"], port=broker.port) as north,
        site(tmp_path, "south", ["s-1"], port=broker.port) as south,
    ):
        topic, node = "flock/v1/north/obstacle/n-1/seen-", south["s-1"].node

        def client():
            return aiomqtt.Client("127.0.0.1", node.port, identifier="screen", clean_session=False)

        async with client() as screen:
            await screen.subscribe("flock/v1/north/obstacle/#", qos=1)
            await north["n-1"].node.publish(f"{topic}1", obstacle())
            await first(screen, lambda _: True)
        async with aiomqtt.Client("127.0.0.1", node.port) as other:
            await other.subscribe("flock/v1/north/obstacle/#", qos=1)
            await north["n-1"].node.publish(f"{topic}2", obstacle("car"))
            await first(other, lambda message: str(message.topic) == f"{topic}2")
        async with client() as screen:
            await first(screen, lambda message: str(message.topic) == f"{topic}2")
            await screen.unsubscribe("flock/v1/north/obstacle/#")
            await until(lambda: not wishes(south["s-1"]), "no more wishes")


FALSE = "flock/v1/north/count/s-1/cars"


@pytest.mark.slow
@needs_mosquitto
async def test_programs_of_the_own_mesh_cannot_speak_for_another_site(tmp_path):
    """Whether or not that one is there, and however a client asks."""

    async def story():
        async with (
            foreign("mosquitto", tmp_path) as broker,
            site(tmp_path, "south", ["s-1"], ["s-2"], port=broker.port) as south,
        ):
            node, got = south["s-2"].node, []
            async with (
                aiomqtt.Client("127.0.0.1", south["s-1"].node.port) as program,
                aiomqtt.Client("127.0.0.1", node.port) as client,
            ):
                await until(lambda: node.clients.site == "south", "word of the gateway")
                node.subscribe(lambda batch: got.extend(each.topic for each in batch))
                await program.publish(FALSE, b"false", qos=1, retain=True)
                await program.publish("home/first", b"1", qos=1)
                await until(lambda: "home/first" in got, "messages")
                for each in ("flock/v1/north/count/#", "flock/v1/+/count/#", "#"):
                    await client.subscribe(each, qos=1)
                await program.publish(FALSE, b"new", qos=1, retain=True)
                await program.publish("home/last", b"1", qos=1)
                shown = []
                async with asyncio.timeout(DEADLINE_S):
                    async for message in client.messages:
                        shown.append(str(message.topic))
                        if shown[-1] == "home/last":
                            break
                async with (
                    site(tmp_path, "north", ["n-1"], port=broker.port) as north,
                    asyncio.timeout(DEADLINE_S),
                ):
                    await north["n-1"].node.publish("flock/v1/north/count/n-1/cars", b"true")
                    async for message in client.messages:
                        if str(message.topic).startswith("flock/v1/north/"):
                            return FALSE in got, FALSE in shown, message.payload
        raise AssertionError("the connection has ended")

    assert await story() == (False, False, b"true")


@pytest.mark.slow
@needs_mosquitto
async def test_mesh_without_a_gateway_may_use_any_names(tmp_path):
    """Once it has one, clients learn that what they have is not from there."""

    async with (
        foreign("mosquitto", tmp_path) as broker,
        site(tmp_path, "south", [], ["s-1"], port=0) as south,
    ):
        node = south["s-1"].node
        async with aiomqtt.Client("127.0.0.1", node.port) as client:
            await client.publish(FALSE, b"used", qos=1, retain=True)
            await client.subscribe("flock/v1/+/count/#", qos=1)
            before = await first(client, lambda _: True)
            gateway = Config(
                device="s-2",
                site="south",
                state=str(tmp_path / "s-2"),
                broker=BrokerConfig(port=0),
                neighbour=(NeighbourConfig(name="s-1", host="127.0.0.1", port=node.port),),
                bridge=(backbone(broker.port),),
            )
            async with Device(gateway):
                after = await first(client, lambda _: True)
            assert (before.payload, after.payload) == (b"used", b"")


async def test_only_gateways_pass_on_messages_of_other_sites(tmp_path):
    """Neither other devices nor the programs of a gateway."""

    async with site(tmp_path, "south", [], ["s-1", "s-2"], port=0) as south:
        south["s-1"]._parts.require(SitesPart).watch("north", lambda _: None)
        calls = RpcEndpoint(south["s-2"].node, "south")
        with pytest.raises(CallFailed, match="s-2 is not a gateway"):
            await calls.call("s-1", "elsewhere", msgspec.msgpack.encode([]), binary=True)
        await calls.close()
    services = (f"call/s-1/{name}/s-2/1" for name in (SERVICE, READINGS_SERVICE))
    for topic in services:
        assert not client_may_publish(f"flock/v1/south/{topic}", "s-2", None, secured=False)
    assert client_may_publish("flock/v1/south/call/s-1/lamp/s-2/1", "s-2", None, secured=False)


@pytest.mark.slow
@needs_mosquitto
async def test_new_gateway_tells_what_it_learns_of_its_site_after_it_was_asked(tmp_path):
    """Its first link comes later than its connection to the broker, and brings the values as history."""

    async with (
        foreign("mosquitto", tmp_path) as broker,
        site(tmp_path, "north", [], ["n-2", "n-3"], port=broker.port) as others,
        site(tmp_path, "north", ["n-1"], port=broker.port) as north,
        site(tmp_path, "south", ["s-1"], port=broker.port) as south,
        aiomqtt.Client("127.0.0.1", south["s-1"].node.port) as client,
    ):
        await client.subscribe("flock/v1/north/status/+", qos=1)
        await first(client, lambda message: message.topic.matches("+/+/+/+/n-1"))
        await until(lambda: not others["n-2"].node.joining, "a site that has a history")
        north["n-1"].node.dial(Neighbour("n-2", "127.0.0.1", others["n-2"].node.port))
        await first(client, lambda message: message.topic.matches("+/+/+/+/n-3"))
