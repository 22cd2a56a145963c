"""`flockmq trace` asks all devices of a mesh, and tells what is known of those that do not answer."""

import io
import json
import re
from contextlib import redirect_stdout
from types import SimpleNamespace

import pytest

from flockmq.cli.commands.trace.trace import trace
from flockmq.cli.connection.connect import Target
from flockmq.device import Device
from flockmq_agent.contract.errors import NoDevice, NotAcceptedError
from flockmq_agent.core.config.device_config import BrokerConfig, Config, SensorConfig, UsersConfig
from flockmq_broker.server.admission.topic_access import PUBLISH, RECEIVE, TopicAccess
from flockmq_broker.server.limits import Limits
from flockmq_broker.server.links.link import Neighbour
from flockmq_broker.topics.topic_names import call_topic, reply_topic
from flockmq_broker.topics.trace_messages import CALL, SERVICE
from tests.broker.node.fleet import established, start
from tests.broker.server.clients.client5 import client5
from tests.features.sites.fleets import site
from tests.support.ports import closed_port
from tests.support.program import assert_one_line, run_cli
from tests.support.users import written
from tests.support.waiting import until

LAMP = "home/lamp"
LAMPS = SensorConfig(
    factory="flockmq_agent.sensors.mqtt.sensor:make",
    options={"readings": [{"topic": "home/+", "name": "{1}"}]},
)


async def traced(node, topic=LAMP):
    """Return what the command prints as JSON, by device."""
    out = io.StringIO()
    with redirect_stdout(out):
        await trace(Target("127.0.0.1", node.port), topic, as_json=True)
    return {each.pop("device"): each for each in json.loads(out.getvalue())["devices"]}


async def text_of(node):
    out = io.StringIO()
    with redirect_stdout(out):
        await trace(Target("127.0.0.1", node.port), LAMP, as_json=False)
    return out.getvalue()


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_trace_lists_each_devices_answer_or_why_it_has_none(tmp_path):
    async with site(tmp_path, "town", (), "abc", port=0) as devices:
        a = devices["a"].node
        broker = await start("old", tmp_path, [a])
        await until(lambda: established(a) == {"b", "c", "old"}, "the links")
        with closed_port() as port:
            a.dial(Neighbour("off", "127.0.0.1", port))
            await devices["c"].stop()
            await until(lambda: "off" in a.statistics().dial_failures, "a failed attempt")
            await until(lambda: established(a) == {"b", "old"}, "the end of a link")
            async with client5(SimpleNamespace(broker=devices["b"].node), "panel") as panel:
                await panel.subscribe((LAMP, 1))
                await a.publish(LAMP, b"on", qos=1)
                told, text = await traced(a), await text_of(devices["b"].node)
        await broker.stop()
    assert {name: each.get("state", "silent") for name, each in told.items()} == {
        "a": "answered",
        "b": "answered",
        "c": "down",
        "off": "silent",
        "old": "does not know trace",
    }
    assert told["b"]["answer"]["gets"] == ["panel"]
    assert told["b"]["answer"]["last"]["origin"] == "a"
    assert text.startswith(f"{LAMP}: 1 subscriber gets it\nthe last message was published on a, ")
    for line in (
        r"b +[\d.]+ ms  panel gets it",
        "c +was stopped",
        "off +is lost: .*refused",
        "old +relays messages, but does not answer",
    ):
        assert re.search(line, text, re.IGNORECASE), text


@pytest.mark.virtual_time
async def test_broker_without_an_agent_is_named(tmp_path):
    node = await start("a", tmp_path)
    with pytest.raises(NoDevice, match="choose one started by `flockmq run`"):
        await traced(node)
    await node.stop()


def test_topic_is_checked_first():
    assert_one_line(run_cli("trace", "home/#"), "topic name has a wildcard")


@pytest.mark.virtual_time
async def test_restricted_client_sees_no_traces():
    """A plugin decides what it may read, and traces tell about other topics."""

    async def allow(*_):
        return True

    access = TopicAccess(allow, Limits())
    question = call_topic(site="s", to="a", service=SERVICE, sender="a", call="1")
    answer = reply_topic(site="s", to="a", sender="a", call=f"{CALL}1")
    other = reply_topic(site="s", to="a", sender="a", call="1")
    assert [
        await access.decide(*each)
        for each in ((PUBLISH, question), (RECEIVE, answer), (RECEIVE, other))
    ] == [False, False, True]


@pytest.mark.virtual_time
async def test_viewer_is_told_that_it_may_not_trace(tmp_path):
    config = Config(
        device="a",
        site="town",
        state=str(tmp_path / "a"),
        broker=BrokerConfig(port=0),
        users=UsersConfig(str(written(tmp_path / "users")), anonymous="viewer"),
    )
    async with Device(config) as device:
        with pytest.raises(
            NotAcceptedError, match="lets only operators and its own programs trace"
        ):
            await traced(device.node)


@pytest.mark.virtual_time
async def test_device_that_makes_readings_of_a_topic_is_listed_as_a_receiver(tmp_path):
    """A device makes readings of what its own clients publish."""

    async with site(tmp_path, "town", (), "ab", port=0, sensor=LAMPS) as devices:
        a, b = (devices[each].node for each in "ab")
        await until(lambda: established(a) == {"b"}, "the link")
        await b.publish(LAMP, b"1", qos=1)
        await until(lambda: any(a._mesh.progress.last_arrivals(LAMP)), "the message")
        told = await traced(b)
    assert told["b"]["answer"]["gets"] == ["the device itself"]
    assert "elsewhere" in {each["why"] for each in told["a"]["answer"]["reasons"]}
