"""amqtt's configuration, its listeners, and who may use them."""

import asyncio
import logging
import re
import socket
import ssl

import aiomqtt
import pytest
from amqtt.plugins.base import BaseAuthPlugin, BasePlugin

from flockmq import ConfigError, Device, load_config
from flockmq_agent.fleet.network.embedded_amqtt.settings import read_settings
from tests.agent.fleet.network.embedded_amqtt.devices import (
    ANONYMOUS,
    client_at,
    configured,
    device_with,
    node_with,
    port_of,
    problems_of,
    publish,
)
from tests.broker.optional.bridge.certificates import Authority
from tests.support.paths import ROOT
from tests.support.waiting import DEADLINE_S, until

SETTINGS = "flockmq_agent.fleet.network.embedded_amqtt.settings"
PASSWORD = f"{__name__}.Password"
LISTENER = "listeners: {default: {bind: '127.0.0.1:0'}}\n"
ALIASES = "".join(f"k{n + 1}: &k{n + 1} [{f'*k{n}, ' * 9}]\n" for n in range(12))


class Broken(BasePlugin):
    def __init__(self, context):
        raise OSError("no database")


class Password(BaseAuthPlugin):
    async def authenticate(self, *, session):
        return session.password == "correct horse"


async def test_bare_table_serves_the_fleet_on_loopback(tmp_path, monkeypatch):
    monkeypatch.setattr(f"{SETTINGS}.PORT", 0)
    (file := tmp_path / "device.toml").write_text('device = "a"\n[broker]\nport = 0\n[amqtt]\n')
    async with Device(file) as device, client_at(device, "flock/v1/+/heartbeat/a") as client:
        assert device._amqtt._settings.addresses == {"default": ("127.0.0.1", 0)}
        await until(lambda: client.got, "a heartbeat")


def addresses(**tables):
    config = load_config({"device": "a", **tables})
    return *read_settings(config.amqtt, config).addresses["default"], config.broker.port


@pytest.mark.parametrize(
    ("amqtt", "broker", "ports"),
    [
        ({}, {}, (1884, 1883)),
        ({"port": 1883}, {}, (1883, 1884)),
        ({"port": 1883.0}, {"port": 2000}, (1883, 2000)),
        ({"port": 1883}, {"host": "127.0.0.1:2000"}, (1883, 2000)),
        ({"port": 2000}, {}, (2000, 1883)),
    ],
)
def test_own_port_moves_only_if_amqtt_takes_it(amqtt, broker, ports):
    assert addresses(amqtt=amqtt, **({"broker": broker} if broker else {})) == ("127.0.0.1", *ports)


def test_port_is_public_only_where_the_own_port_is():
    broker = {"host": "192.0.2.7", "plain_listen": True}
    assert addresses(amqtt={"port": 1883}, broker=broker)[0] == "192.0.2.7"
    assert addresses(amqtt={"port": 1883}, broker=broker, users={})[0] == "192.0.2.7"
    assert addresses(amqtt={}, broker=broker)[0] == "127.0.0.1"
    assert addresses(amqtt={"port": 1883}, broker=broker | {"host": "::"})[0] == "0.0.0.0"


@pytest.mark.parametrize(
    ("amqtt", "says"),
    [
        ({"port": 1883}, r"port in \[amqtt\] and port in \[broker\] are both 1883"),
        ({"port": 2000, "config_file": "a.yaml"}, "both port and config_file"),
        ({"port": 70_000}, "port"),
        ({"port": "1883"}, "port"),
    ],
)
def test_unusable_port_is_explained(amqtt, says):
    with pytest.raises(ConfigError, match=says):
        addresses(amqtt=amqtt, broker={"port": 1883})


@pytest.mark.slow
@pytest.mark.virtual_time
@pytest.mark.parametrize(
    ("plugin", "table"), [(ANONYMOUS, {"in": [{"filter": "t"}]}), (f"{__name__}.Password", {})]
)
async def test_neighbour_that_dials_a_limited_port_is_told_the_right_one(tmp_path, plugin, table):
    async with device_with(tmp_path, text=configured({plugin: {}}), amqtt=table) as a:
        wrong = [{"name": "a", "host": "127.0.0.1", "port": port_of(a)}]
        async with device_with(tmp_path, "b", neighbour=wrong) as b:
            advice = f"port, which carries no links; use port {a.port} for a"
            await until(lambda: advice in str(b.report()["problems"]), "the advice")


@pytest.mark.virtual_time
async def test_file_of_the_manual_works(tmp_path):
    manual = (ROOT / "docs" / "features" / "amqtt.md").read_text()
    text = re.search(r"```yaml\n(.*?)```", manual, re.DOTALL)[1].replace("1883", "0")
    async with device_with(tmp_path, text=text) as device, client_at(device, "flock/#") as client:
        await until(lambda: client.got, "a message")


@pytest.fixture
def public(tmp_path, monkeypatch):
    """A listener with TLS that counts as public, and its authority."""
    monkeypatch.setattr(f"{SETTINGS}.is_loopback", lambda host: host == "127.0.0.1")
    authority = Authority(tmp_path)
    certificate, key = map(str, authority.issue("amqtt", "127.0.0.1"))
    return {"bind": "127.0.0.2:0", "ssl": True, "certfile": certificate, "keyfile": key}, authority


@pytest.mark.parametrize("allow_anonymous", [True, False])
async def test_public_listener_without_a_login_is_refused(tmp_path, public, allow_anonymous):
    text = configured({ANONYMOUS: {"allow_anonymous": allow_anonymous}}, hall=public[0])
    with pytest.raises(ConfigError, match=r"listener hall .* admit anybody"):
        async with device_with(tmp_path, text=text):
            pass


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "transport"), [("tcp", "tcp"), ("ws", "websockets")])
async def test_public_listener_with_tls_and_a_login_serves_the_fleet(
    tmp_path, public, kind, transport
):
    listener, authority = public
    text = configured({f"{__name__}.Password": {}}, hall=listener | {"type": kind})
    tls = ssl.create_default_context(cafile=authority.path)
    tls.check_hostname = False
    options = {"username": "anna", "password": "correct horse", "tls_context": tls}
    async with (
        device_with(tmp_path, text=text) as device,
        aiomqtt.Client(
            "127.0.0.2", port_of(device, "hall"), transport=transport, **options
        ) as anna,
        asyncio.timeout(DEADLINE_S),
    ):
        await anna.subscribe("door", 1)
        await anna.publish("door", "open", 1, retain=True)
        assert (await anext(anna.messages)).payload == device.node.retained_value("door") == b"open"


@pytest.mark.slow_cases
@pytest.mark.virtual_time
@pytest.mark.parametrize(
    ("is_public", "written", "crosses"),
    [(False, "", True), (False, "#", False), (True, "", True), (True, "local/#", True)],
)
async def test_local_topics_cross_only_on_loopback_or_by_name(
    tmp_path, public, is_public, written, crosses
):
    text = configured({f"{__name__}.Password": {}}, **({"hall": public[0]} if is_public else {}))
    table = {key: [{"filter": written}] for key in ("in", "out") if written}
    login = {"username": "anna", "password": b"correct horse"}
    async with (
        device_with(tmp_path, text=text, amqtt=table) as device,
        client_at(device, "local/x", **login) as inside,
        client_at(device, "local/x", port=device.port) as outside,
    ):
        inside.send(publish("local/x", b"in"))
        outside.send(publish("local/x", b"out"))
        await asyncio.sleep(1)
        assert len(inside.got) == len(outside.got) == 1 + crosses


@pytest.mark.virtual_time
@pytest.mark.parametrize(
    ("plugin", "own_plugin", "anonymous", "is_problem"),
    [
        (PASSWORD, None, None, True),
        (PASSWORD, None, "device", True),
        (PASSWORD, None, "refused", False),
        (PASSWORD, PASSWORD, None, False),
        (ANONYMOUS, None, None, False),
    ],
)
async def test_own_port_that_bypasses_amqtts_logins_is_a_problem(
    tmp_path, plugin, own_plugin, anonymous, is_problem
):
    tables = {"broker": {"port": 0, "plugins": {own_plugin: {}} if own_plugin else {}}}
    if anonymous:
        (tmp_path / "users").touch(0o600)
        tables["users"] = {"file": tmp_path / "users", "anonymous": anonymous}
    async with device_with(tmp_path, text=configured({plugin: {}}), **tables) as device:
        await asyncio.sleep(3)
        assert ("amqtt_bypassed" in problems_of(device)) is is_problem


@pytest.mark.parametrize("kind", ["tcp", "ws"])
async def test_reload_renews_a_listeners_certificate_unless_it_is_broken(tmp_path, kind):
    authority = Authority(tmp_path)
    files = tmp_path / "site.pem", tmp_path / "site.key"

    def install(name):
        for issued, file in zip(authority.issue(name, "127.0.0.1"), files, strict=True):
            file.write_bytes(issued.read_bytes())
        return files[0].read_text()

    def served():
        return asyncio.to_thread(ssl.get_server_certificate, ("127.0.0.1", port_of(device, "tls")))

    old = install("old")
    listener = {"type": kind, "ssl": True, "certfile": str(files[0]), "keyfile": str(files[1])}
    async with node_with(tmp_path, configured(tls=listener)) as device:
        files[0].write_text("half a file")
        device._amqtt.reload()
        assert await served() == old
        assert [each.kind for each in device._amqtt.problems()] == ["amqtt_certificate"]
        new = install("new")
        device._amqtt.reload()
        assert await served() == new
        assert not list(device._amqtt.problems())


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
        (LISTENER + "when: 2020-13-45", "month"),
        (LISTENER + "plugins: {no.Such: {}}", "plugin no.Such cannot be imported: .*No module"),
        (LISTENER + "plugins: [7]", "plugins"),
        pytest.param("[" * 1000, "nested too deeply", id="brackets", marks=pytest.mark.slow),
        pytest.param(LISTENER + "a: " + "[" * 99 + "]" * 99, "nested too deeply", id="nested"),
        pytest.param(LISTENER + "a: &a [*a]", "nested too deeply", id="cycle"),
        pytest.param(LISTENER + "k0: &k0 [1]\n" + ALIASES, "aliases", id="aliases"),
    ],
)
async def test_unusable_configuration_is_explained_in_one_line(tmp_path, text, says):
    with pytest.raises(ConfigError, match=rf"\A.*a\.yaml.*{says}.*\Z"):
        device_with(tmp_path, text=text, http={"port": 9})


async def test_taken_port_is_explained_without_a_traceback(tmp_path, caplog):
    with socket.create_server(("127.0.0.1", 0)) as other:
        port = other.getsockname()[1]
        with pytest.raises(ConfigError, match=f"port {port} of listener default is in use"):
            async with device_with(tmp_path, text=configured(port=port, a={"bind": "127.0.0.1:0"})):
                pass
    assert not [each for each in caplog.records if each.name.startswith("amqtt")]


@pytest.mark.parametrize(
    ("content", "says"), [(None, "cannot be read: No such file"), (b"\0\xff\0\0\1", "a.yaml")]
)
def test_unreadable_configuration_is_explained(tmp_path, content, says):
    if content is not None:
        (tmp_path / "a.yaml").write_bytes(content)
    with pytest.raises(ConfigError, match=says):
        addresses(amqtt={"config_file": tmp_path / "a.yaml"})


@pytest.mark.virtual_time
async def test_plugin_that_cannot_start_is_named_by_its_own_reason(tmp_path):
    with pytest.raises(ConfigError, match=r"a\.yaml: amqtt cannot start: .*no database"):
        async with device_with(tmp_path, text=configured({f"{__name__}.Broken": {}})):
            pass


@pytest.mark.virtual_time
async def test_amqtt_logs_its_port_and_leaves_no_log_filter(tmp_path, caplog):
    caplog.set_level(logging.INFO, "flockmq")
    filters = list(logging.getLogger("amqtt.broker").filters)
    async with node_with(tmp_path) as device:
        await device._amqtt.open()  # a second call does nothing
    assert caplog.text.count(f"a: amqtt listens on 127.0.0.1:{port_of(device)}") == 1
    assert "WARNING" not in caplog.text
    assert logging.getLogger("amqtt.broker").filters == filters
    assert not list(device._amqtt.problems())
