"""The two plain ports: those of a new device, what scripts add to them, and those that are not free."""

import asyncio
import re
import socket
import tomllib

import pytest

from flockmq import ConfigError, Device, PortInUse, load_config
from flockmq.cli.commands.fleet.new_config import write_config
from flockmq_agent.fleet.network import ports
from flockmq_agent.fleet.network.embedded_amqtt import part
from flockmq_agent.fleet.network.embedded_amqtt.settings import read_settings
from flockmq_broker.mqtt import packets
from tests.agent.fleet.network.embedded_amqtt.devices import (
    configured,
    device_with,
    port_of,
    problems_of,
)
from tests.broker.server.clients.harness import connect_packet
from tests.support.ipv6 import needs_ipv6
from tests.support.paths import ROOT
from tests.support.waiting import until


@pytest.fixture
def new_file(tmp_path):
    write_config("pi", "home", [], tmp_path / "identity", tmp_path / "device.toml")
    return tmp_path / "device.toml"


def ports_of(file, *taken):
    """Return flockmq's port and amqtt's, if other programs have the `taken` ones."""
    config, problem = ports.with_free_ports(load_config(file), lambda _, port: port in taken)
    assert (problem is None) == (config.amqtt is not None)
    if config.amqtt is None:
        return config.broker.port, None
    return config.broker.port, read_settings(config.amqtt, config).addresses["default"][1]


def test_new_file_states_both_ports(new_file):
    tables = tomllib.loads(new_file.read_text())
    assert (tables["broker"], tables["amqtt"]) == ({"port": 1884}, {"port": 1883, "guarded": True})


@pytest.mark.parametrize("ending", ["\n", "\r\n"], ids=["LF", "CRLF"])
@pytest.mark.parametrize(
    ("added", "taken", "expected"),
    [
        ("", (), (1884, 1883)),
        ("", (1883,), (1884, 1883)),  # the start fails, and names the key
        ("", (1884,), (1883, None)),
        ("[amqtt]\nport = 1883\n", (), (1884, 1883)),
        ("[amqtt]\n", (), (1883, 1884)),
        ("[ amqtt ] # mine\nport = 2000\n[broker]\nport = 2001\n", (), (2001, 2000)),
        ("[broker]\nport = 1885\n", (), (1885, 1883)),
        ("[broker]\nport = 1885\n", (1883,), (1885, None)),
        ("[broker]\nport = 1883\n", (), (1883, None)),
        ('[broker]\nhost = "0.0.0.0"\nplain_listen = true\n', (), (1884, 1883)),
        ('[broker.plugins."a.B"]\n', (), (1884, 1883)),
        ("# [amqtt]\n", (), (1884, 1883)),
    ],
)
def test_script_of_an_earlier_release_gets_its_ports(new_file, added, taken, expected, ending):
    new_file.write_text(new_file.read_text() + added, newline=ending)
    assert ports_of(new_file, *taken) == expected


def test_table_that_the_user_has_extended_is_not_replaced(new_file):
    text = new_file.read_text().replace("true\n\n[http]", "true\n# slow\nmessages_s = 5\n[http]")
    new_file.write_text(text + "[amqtt]\n")
    with pytest.raises(ConfigError, match="amqtt"):
        load_config(new_file)


def test_changed_port_of_amqtt_moves_no_other(new_file):
    new_file.write_text(new_file.read_text().replace("1883", "1885"))
    assert ports_of(new_file, 1883) == (1884, 1885)


def test_manuals_file_keeps_the_ports_of_a_new_device(new_file):
    manual = (ROOT / "docs" / "features" / "amqtt.md").read_text()
    new_file.with_name("amqtt.yaml").write_text(re.search(r"(?s)```yaml\n(.*?)```", manual)[1])
    text = new_file.read_text().replace("port = 1883", 'config_file = "amqtt.yaml"')
    new_file.write_text(text)
    assert ports_of(new_file) == (1884, 1883)
    new_file.write_text(text.replace("port = 1884", ""))  # as release 0.9.0 wrote it
    with pytest.raises(ConfigError, match=r"both 1883; write port = 1884 in \[broker\]"):
        ports_of(new_file)


def test_advice_works_if_the_manuals_file_is_named_in_an_appended_table(new_file):
    manual = (ROOT / "docs" / "features" / "amqtt.md").read_text()
    new_file.with_name("amqtt.yaml").write_text(re.search(r"(?s)```yaml\n(.*?)```", manual)[1])
    text = new_file.read_text() + '[amqtt]\nconfig_file = "amqtt.yaml"\n'
    new_file.write_text(text)
    with pytest.raises(ConfigError, match=r"\[amqtt\] twice, remove the first"):
        ports_of(new_file)
    new_file.write_text(text.replace("[amqtt]\nport = 1883\nguarded = true\n", ""))
    assert ports_of(new_file) == (1884, 1883)


@pytest.fixture
def taken():
    with socket.create_server(("127.0.0.1", 0)) as other:
        yield other.getsockname()[1]


@pytest.mark.virtual_time
async def test_device_without_its_amqtt_says_so(tmp_path, taken, monkeypatch, caplog):
    amqtt = {"port": 1883, "guarded": True}
    monkeypatch.setattr(ports, "STANDARD_PORT", taken)
    tables = {"device": "a", "state": tmp_path, "broker": {"port": 0}, "amqtt": amqtt}
    async with Device(tables) as device:
        await until(lambda: problems_of(device) == {"amqtt_port"}, "the problem")
    assert "write a free port in [amqtt]" in caplog.text


@pytest.mark.virtual_time
@pytest.mark.parametrize("key", ["port", "websocket_port"])
async def test_taken_port_is_named_by_its_key(tmp_path, taken, key):
    with pytest.raises(PortInUse, match=rf"^{key} in \[broker\]: .*{taken}"):
        async with Device({"device": "a", "state": tmp_path, "broker": {"port": 0, key: taken}}):
            pass


@pytest.mark.virtual_time
async def test_advice_for_amqtts_port_holds_for_a_file_that_states_only_that(
    tmp_path, taken, monkeypatch
):
    monkeypatch.setattr(part, "STANDARD_PORT", taken)
    with pytest.raises(ConfigError, match=r"port in \[amqtt\]; .* also write port = 1884"):
        async with Device(
            {"device": "a", "state": tmp_path, "broker": {"port": 1884}, "amqtt": {"port": taken}}
        ):
            pass


@needs_ipv6
async def test_loopback_includes_ipv6(tmp_path):
    async def answer(port, request):
        reader, writer = await asyncio.open_connection("::1", port)
        writer.write(request)
        got = await reader.readexactly(4)
        writer.transport.abort()
        return got

    text = configured(six={"bind": "[::1]:0"})
    async with device_with(tmp_path, text=text, http={"port": 0}) as device:
        for port in device.port, port_of(device), port_of(device, "six"):
            assert await answer(port, connect_packet()) == packets.encode_connack(0)
        page = int(device.report()["http"]["address"].rpartition(":")[2])
        assert await answer(page, b"GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n") == b"HTTP"


async def test_ipv6_is_no_way_around_a_proxy_on_loopback(tmp_path):
    broker = {"port": 0, "proxies": ["127.0.0.1"], "proxy_header_required": True}
    async with device_with(tmp_path, amqtt={"guarded": True}, broker=broker) as device:
        for port in device.port, port_of(device):
            with pytest.raises(OSError, match="Errno"):
                await asyncio.open_connection("::1", port)


def test_each_amqtt_of_a_compose_file_is_guarded():
    tables = [tomllib.loads(each.read_text()) for each in (ROOT / "deploy").glob("*/*.toml")]
    guards = [each["amqtt"].get("guarded") for each in tables if "amqtt" in each]
    assert len(guards) >= 7
    assert all(guards)
