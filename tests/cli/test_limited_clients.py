"""Commands say when a client lacks the rights for them, and end when they are cancelled."""

import asyncio

import pytest

import flockmq
from flockmq.cli.commands.fleet.remove import remove
from flockmq.cli.commands.model.learning import teach
from flockmq.cli.commands.status.report import fetch_report
from flockmq.cli.commands.trace import trace
from flockmq.cli.connection.connect import Target, listen
from flockmq.cli.connection.password import Login
from tests.support.users import MOSQUITTO_7, MOSQUITTO_PASSWORD, written

PLUGIN = "amqtt.plugins.topic_checking.TopicAccessControlListPlugin"


def device(folder, **tables):
    tables.setdefault("broker", {})["port"] = 0
    return flockmq.Device({"device": "a", "state": str(folder / "state"), **tables})


def as_user(running, name):
    return Target("127.0.0.1", running.port, login=Login(name, (MOSQUITTO_PASSWORD,)))


async def test_viewer_is_told_that_it_may_not_change_anything(tmp_path, monkeypatch):
    monkeypatch.setattr(teach, "WAIT_S", 0)
    path = written(tmp_path / "users", f"vera viewer {MOSQUITTO_7}")
    async with device(tmp_path, users={"file": str(path)}) as running:
        with pytest.raises(flockmq.FlockmqError, match=r"only operators .* remove a device"):
            await remove(as_user(running, "vera"), "b")
        with pytest.raises(flockmq.FlockmqError, match=r"only operators .* use its labels"):
            await teach._ask(as_user(running, "vera"), {})


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:The 'acl' option is deprecated")  # amqtt has no other yet
async def test_plugin_is_named_as_the_cause(tmp_path, monkeypatch):
    monkeypatch.setattr(trace, "ANSWER_S", 1.0)
    plugins = {PLUGIN: {"acl": {"anna": ["home/#"], "boss": ["#"]}}}
    async with device(tmp_path, broker={"plugins": plugins}) as running:
        for name in ("anna", "boss"):
            with pytest.raises(flockmq.FlockmqError, match=r"plugin or (an )?ACL limits"):
                await trace.trace(as_user(running, name), "home/door", as_json=False)
        with pytest.raises(flockmq.FlockmqError, match=r"plugin or (an )?ACL limits"):
            await fetch_report(as_user(running, "anna"))


async def test_cancellation_is_not_lost_when_the_brokers_answer_arrives_with_it(tmp_path):
    async with device(tmp_path) as running, listen(Target("127.0.0.1", running.port)) as client:
        subscribing = asyncio.create_task(client.subscribe_all(["home/#"], 1))
        on_subscribe = client._client.on_subscribe

        def answer_and_cancel(*arguments):
            on_subscribe(*arguments)
            subscribing.cancel()

        client._client.on_subscribe = answer_and_cancel
        await asyncio.wait([subscribing])
        assert subscribing.cancelled()
