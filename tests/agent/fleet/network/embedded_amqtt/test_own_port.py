"""Neighbours, programs and commands are served at amqtt's port, or else sent to flockmq's own."""

import pytest

from flockmq import Device, load_config
from flockmq.cli.apps.demo.fleet.identities import make_fleet
from flockmq.cli.connection import connect
from flockmq.member import join
from flockmq_agent.contract.errors import NotAcceptedError
from flockmq_agent.fleet.network.embedded_amqtt import settings
from flockmq_broker.mqtt import packets
from flockmq_broker.server.links import port_notice
from tests.agent.fleet.network.embedded_amqtt.devices import client_at, device_with, port_of
from tests.support.waiting import until

HOST = "127.0.0.1"


LIMITED = {"out": [{"filter": "t"}]}


def device_with_port(folder, **table):
    amqtt = {"port": 0, **table}
    return Device({"device": "a", "state": folder, "broker": {"port": 0}, "amqtt": amqtt})


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_neighbour_links_at_amqtts_port(tmp_path):
    async with device_with(tmp_path) as a, client_at(a, "t") as watcher:
        near = [{"name": "a", "host": HOST, "port": port_of(a)}]
        async with device_with(tmp_path, "b", neighbour=near) as b:
            await b.linked("a")
            await b.publish("t", b"1", qos=1)
            await until(lambda: watcher.payloads("t") == [b"1"], "the message")
            assert a.report()["clients"] <= 1


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_neighbour_with_tls_is_told_the_tls_port(tmp_path):
    make_fleet(tmp_path, "home", "ab")
    tls = {
        name: {"identity": tmp_path / f"identity-{name}", "host": HOST, "port": 0} for name in "ab"
    }
    async with device_with(tmp_path, tls=tls["a"]) as a:
        wrong = [{"name": "a", "host": HOST, "port": port_of(a)}]
        async with device_with(tmp_path, "b", tls=tls["b"], neighbour=wrong) as b:
            advice = f"use port {a.node.link_port} for a"
            await until(lambda: advice in str(b.report()["problems"]), "the advice")


@pytest.mark.slow
@pytest.mark.parametrize("table", [{}, LIMITED])
async def test_program_links_at_either_port(tmp_path, table):
    async with device_with_port(tmp_path, **table) as device, client_at(device, "t") as watcher:
        address = f"{HOST}:{port_of(device)}"
        program = await join(address, name="program", identity=None, plain=False, timeout_s=30)
        await program.publish("t", b"1", 1, retain=False)
        await program.stop()
        await until(lambda: watcher.payloads("t") == [b"1"], "the message")


async def test_command_stays_at_a_port_without_limits(tmp_path):
    async with device_with_port(tmp_path) as device:
        target = connect.Target(HOST, port_of(device))
        async with connect.connect(target, mqtt5_for="this test") as client:
            assert await client.send("$forbidden", b"", 1, retained=False) >= packets.SUBACK_REFUSED


async def test_command_moves_from_a_limited_default_port(tmp_path, monkeypatch):
    async with device_with_port(tmp_path, **LIMITED) as device:
        target = connect.Target(HOST, port_of(device))
        with pytest.raises(NotAcceptedError, match="MQTT 5"):
            async with connect.connect(target, mqtt5_for="this test"):
                pass
        monkeypatch.setattr(connect, "_DEFAULT_PORT", target.port)
        async with connect.connect(target) as client:
            assert await client.send("$forbidden", b"", 1, retained=False) >= packets.SUBACK_REFUSED


async def test_nobody_moves_from_a_configured_or_forwarded_listener(tmp_path, monkeypatch):
    async with device_with(tmp_path, "b") as device:
        assert await port_notice.ask_ports(HOST, port_of(device), 30) == (device.port, 0)
        assert await port_notice.ask_ports(HOST, device.port, 30) is None
    tunnelled = port_notice.port_query_id(1, HOST)
    monkeypatch.setattr(port_notice, "port_query_id", lambda *_: tunnelled)
    async with device_with_port(tmp_path / "a", **LIMITED) as device:
        assert await port_notice.ask_ports(HOST, port_of(device), 30) == (device.port, 0)


def test_default_listener_takes_ipv4_too_where_flockmqs_port_does():
    broker = {"host": "::", "plain_listen": True}
    config = load_config({"device": "a", "broker": broker, "amqtt": {"port": 1884}})
    assert settings._default(config.amqtt, config)["listeners"]["default"]["bind"] == ":1884"
