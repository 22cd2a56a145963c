"""Devices with amqtt's own broker inside, and real clients at these brokers."""

import asyncio
import contextlib
import json
import re
import socket
import ssl
import threading
from pathlib import Path
from typing import ClassVar

import aiomqtt
import pytest
import yaml
from amqtt.plugins.base import BaseAuthPlugin, BasePlugin

from flockmq import ConfigError, Device
from tests.broker.bridge.brokers import free_port
from tests.broker.bridge.certificates import Authority
from tests.broker.bridge.hosted_site import status
from tests.broker.bridge.outside_client import OutsideClient
from tests.support.waiting import DEADLINE_S, until

ANONYMOUS = "amqtt.plugins.authentication.AnonymousAuthPlugin"
MODEL = "flock/v1/home/model/speed"
MANUAL = Path(__file__).parents[4] / "docs" / "amqtt.md"


class Recorder(BasePlugin):
    topics: ClassVar = []
    released = threading.Event()

    async def on_broker_message_received(self, *, client_id, message):
        self.topics.append(message.topic)
        if message.topic == "block":
            self.released.wait(DEADLINE_S)


class Password(BaseAuthPlugin):
    async def authenticate(self, *, session):
        return session.password == "correct horse"


def device_with(folder, name, text, amqtt=None, **tables):
    (file := folder / f"{name}.yaml").write_text(text)
    base = {"device": name, "state": folder / name, "broker": {"port": 0}}
    return Device(base | {"amqtt": {"config_file": file, **(amqtt or {})}} | tables)


def configured(port, plugins, **listeners):
    listeners["default"] = {"type": "tcp", "bind": f"127.0.0.1:{port}"}
    return yaml.safe_dump({"listeners": listeners, "plugins": plugins})


@contextlib.asynccontextmanager
async def client_at(device, port, topic_filter="#", **options):
    await until(lambda: device.node._bridges[0]._sync._settled_doubts, "the retained values")
    async with aiomqtt.Client("127.0.0.1", port, timeout=DEADLINE_S, **options) as connected:
        client = OutsideClient(connected)
        await connected.subscribe(topic_filter, 1)
        task = asyncio.create_task(client.listen())
        yield client
        task.cancel()


def topics_of(client):
    return [topic for topic, *_ in client.received]


async def test_clients_of_three_brokers_get_each_message_of_the_fleet_once(tmp_path):
    text = re.search(r"```yaml\n(.*?)```", MANUAL.read_text(), re.DOTALL)[1]
    async with contextlib.AsyncExitStack() as stack:
        devices, clients, neighbours = {}, {}, []
        for name in "abc":
            port = free_port()
            device = device_with(
                tmp_path, name, text.replace("1884", str(port)), neighbour=neighbours
            )
            devices[name] = await stack.enter_async_context(device), port
            neighbours.append({"name": name, "host": "127.0.0.1", "port": device.port})
        await devices["a"][0].publish(MODEL, b'{"version":"7"}', qos=1, retain=True)
        for name, (device, port) in devices.items():
            await until(lambda d=device: len(d.node.links.reachable()) == 2, "the links")
            clients[name] = await stack.enter_async_context(client_at(device, port))
        obstacle = json.dumps({"state": "present", "version": 1, "kind": "box", "ttl_ms": 600_000})
        for name, client in clients.items():
            await client.publish("flock/v1/home/obstacle/a/box", obstacle.replace("box", name))
            for payload in (name, "same", "same"):
                await client.publish("chat", payload)
            await client.publish(f"last/{name}", b"1")
        wanted = {MODEL, "flock/v1/home/obstacle/a/box"}
        wanted |= {
            f"{level}/{name}" for name in "abc" for level in ("last", "flock/v1/home/heartbeat")
        }
        await until(lambda: all(wanted <= set(topics_of(each)) for each in clients.values()), "all")
        await until(
            lambda: all(each.counts["chat", b"same"] >= 6 for each in clients.values()), "all"
        )
        for client in clients.values():
            assert [client.counts["chat", each] for each in (b"a", b"b", b"c", b"same")] == [
                1,
                1,
                1,
                6,
            ]
        # Only a's clients may write a's obstacles.
        assert topics_of(clients["a"]).count("flock/v1/home/obstacle/a/box") == 1
        forbidden = [
            status(each.node).counters.get("in_forbidden", 0) for each, _ in devices.values()
        ]
        assert forbidden == [0, 1, 1]
        async with client_at(*devices["c"], MODEL) as late:
            await until(lambda: (MODEL, b'{"version":"7"}', True) in late.received, "the version")
            assert topics_of(late) == [MODEL]


async def test_plugin_sees_the_fleets_messages_and_cannot_block_the_device(tmp_path):
    text = configured(free_port(), {ANONYMOUS: {}, f"{__name__}.Recorder": {}})
    async with device_with(tmp_path, "a", text) as device:
        await device.publish("block", b"", qos=1)
        await until(lambda: "block" in Recorder.topics, "the plugin")
        await device.publish("later", b"", qos=1)
        assert "later" not in Recorder.topics
        Recorder.released.set()
        await until(lambda: "later" in Recorder.topics, "the next message")


@pytest.fixture
def public(tmp_path, monkeypatch):
    """A listener with TLS that counts as public, and its authority."""
    is_loopback = "flockmq_agent.fleet.network.embedded_amqtt.is_loopback"
    monkeypatch.setattr(is_loopback, lambda host: host == "127.0.0.1")
    authority = Authority(tmp_path)
    certificate, key = map(str, authority.issue("amqtt", "127.0.0.1"))
    return {
        "bind": f"localhost:{free_port()}",
        "ssl": True,
        "certfile": certificate,
        "keyfile": key,
    }, authority


@pytest.mark.parametrize("allow_anonymous", [True, False])
async def test_public_listener_without_a_login_is_refused(tmp_path, public, allow_anonymous):
    text = configured(
        free_port(), {ANONYMOUS: {"allow_anonymous": allow_anonymous}}, hall=public[0]
    )
    with pytest.raises(ConfigError, match=r"listener hall .* admit anybody"):
        async with device_with(tmp_path, "a", text):
            pass


async def test_public_listener_with_tls_and_a_login_serves_the_fleet(tmp_path, public):
    listener, authority = public
    (password := tmp_path / "password").write_text("correct horse")
    password.chmod(0o600)
    text = configured(free_port(), {f"{__name__}.Password": {}}, hall=listener)
    port, tls = (
        int(listener["bind"].split(":")[1]),
        ssl.create_default_context(cafile=authority.path),
    )
    async with (
        device_with(tmp_path, "a", text, {"username": "mesh", "password_file": password}) as device,
        client_at(device, port, username="anna", password="correct horse", tls_context=tls) as anna,
    ):
        await until(lambda: "flock/v1/home/heartbeat/a" in topics_of(anna), "a heartbeat")


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("", "needs `listeners:`"),
        ("listeners:\n\tdefault:", "line 2"),
        ("listeners: {default: {bnd: x}}", "bnd"),
        ("listeners: {default: {bind: '127.0.0.1:x'}}", "'x'"),
        ("listeners: {default: {type: tcp}}", "is not encrypted"),
        ("listeners: {default: {bind: '1884'}}", "is not encrypted"),
        ("listeners: {default: {bind: '127.0.0.1:9'}}", r"port in \[http\] are both 9"),
        ("listeners: {default: {bind: '127.0.0.1:1884', type: ws}}", "of type tcp without ssl"),
    ],
)
async def test_unusable_configuration_is_explained(tmp_path, text, says):
    with pytest.raises(ConfigError, match=says):
        device_with(tmp_path, "a", text, http={"port": 9})


@pytest.mark.parametrize(("plugin", "says"), [(ANONYMOUS, "in use"), ("no.Such", "No module")])
async def test_device_does_not_start_without_its_amqtt(tmp_path, plugin, says):
    with socket.create_server(("127.0.0.1", 0)) as other, pytest.raises(ConfigError, match=says):
        async with device_with(tmp_path, "a", configured(other.getsockname()[1], {plugin: {}})):
            pass
