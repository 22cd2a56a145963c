"""Tests TLS to foreign brokers, with one Mosquitto that has a listener for each case."""

import asyncio
import ssl
import subprocess
import time

import pytest
from cryptography import x509

from flockmq.cli.commands.doctor.checks import findings
from flockmq.device import Device
from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.core.config.device_config import load
from flockmq_agent.core.config.tables.brokers import BridgeConfig
from flockmq_broker.base.errors import SecretUnusable
from flockmq_broker.base.runtime.host_lookup import HostLookup
from flockmq_broker.mqtt import packets
from flockmq_broker.optional.bridge.client.mqtt_client import connect
from flockmq_broker.optional.bridge.election import announcements
from flockmq_broker.security.foreign_tls import foreign_context
from tests.broker.node.fleet import established
from tests.broker.optional.bridge.brokers import free_port, needs_mosquitto
from tests.broker.optional.bridge.certificates import DAY, Authority
from tests.support.waiting import DEADLINE_S, until

LISTENERS = {
    "good": "",
    "expired": "",
    "elsewhere": "",
    "127.0.0.1": "",
    "as-name": "",
    "strict": "require_certificate true\n",
    "intermediate": "",
    "old": "tls_version tlsv1.2\n",
}


@pytest.fixture(scope="module")
def plant(tmp_path_factory):
    """Start a broker, and return its certificate authority and its ports by listener."""
    folder = tmp_path_factory.mktemp("plant")
    authority = Authority(folder)
    hosts = ("127.0.0.1", "localhost")
    issued = {name: authority.issue(name, *hosts) for name in LISTENERS}
    issued["expired"] = authority.issue("expired", *hosts, lasts=-DAY)
    issued["elsewhere"] = authority.issue("elsewhere", "plant.example", "192.0.2.1")
    issued["127.0.0.1"] = authority.issue("127.0.0.1")
    issued["as-name"] = authority.issue("as-name", x509.DNSName("127.0.0.1"))
    issued["intermediate"] = Authority(folder, "hall", authority).issue("intermediate", *hosts)
    ports = {name: free_port() for name in (*LISTENERS, "plain")}
    text = f"allow_anonymous true\nuser root\nlistener {ports['plain']} 127.0.0.1\n"
    for name, more in LISTENERS.items():
        certificate, key = issued[name]
        text += f"listener {ports[name]} 127.0.0.1\ncafile {authority.path}\n{more}"
        text += f"certfile {certificate}\nkeyfile {key}\n"
    (folder / "broker.conf").write_text(text)
    process = subprocess.Popen(["mosquitto", "-c", folder / "broker.conf"], stderr=-3)
    try:
        asked = ["mosquitto_pub", "-p", str(ports["plain"]), "-t", "x", "-n"]
        deadline_s = time.monotonic() + DEADLINE_S
        while subprocess.run(asked, stderr=-3, check=False).returncode:
            assert process.poll() is None and time.monotonic() < deadline_s, "no Mosquitto"
        yield authority, ports
    finally:
        process.terminate()
        process.wait()


class PacketIgnorer:
    """Ignores all packets."""

    def packet(self, kind, flags, body):
        pass

    def lost(self):
        pass


async def answer(port, tls, host="127.0.0.1"):
    """Return `good` if the broker accepts a connection, else the error."""

    packet = packets.encode_connect("test", 30)
    try:
        client = await connect(HostLookup(host, port), tls, packet, PacketIgnorer())
        await client.wait_for_replies()
    except OSError as error:
        return str(error)
    client.close()
    return "good"


@pytest.mark.slow
@needs_mosquitto
async def test_brokers_certificate_is_checked_for_authority_name_and_dates(plant, tmp_path):
    authority, ports = plant
    known = foreign_context(authority.path, None, None)
    assert (
        await answer(ports["good"], known)
        == await answer(ports["good"], known, "localhost")
        == "good"
    )
    assert await answer(ports["old"], known) == "good"
    assert "has expired" in await answer(ports["expired"], known)
    said = await answer(ports["elsewhere"], known)
    assert "issued for plant.example, 192.0.2.1, not for 127.0.0.1; write one of these" in said
    assert "for another name" in await answer(ports["elsewhere"], known, "localhost")
    for other in (Authority(tmp_path, "other").path, None):
        assert "ca_file" in await answer(ports["good"], foreign_context(other, None, None))


@pytest.mark.slow
@needs_mosquitto
async def test_intermediate_authority_is_trusted_without_its_root(plant):
    authority, ports = plant
    intermediate = foreign_context(authority.folder / "hall-ca.pem", None, None)
    assert await answer(ports["intermediate"], intermediate) == "good"
    assert "unknown authority" in await answer(ports["good"], intermediate)


@needs_mosquitto
@pytest.mark.parametrize("name", ["127.0.0.1", "as-name"])
async def test_address_counts_where_guides_write_it(plant, name):
    """As the common name, without other names, or as the name of a host."""
    authority, ports = plant
    known = foreign_context(authority.path, None, None)
    assert await answer(ports[name], known) == "good"
    assert "for another name" in await answer(ports[name], known, "localhost")


@needs_mosquitto
async def test_error_says_if_only_one_side_uses_tls(plant):
    authority, ports = plant
    known = foreign_context(authority.path, None, None)
    assert "if that port is for plain MQTT" in await answer(ports["plain"], known)
    assert "write tls = true" in await answer(ports["good"], None)


@needs_mosquitto
async def test_client_certificate_is_sent_to_a_broker_that_requires_one(plant, tmp_path):
    authority, ports = plant
    own = foreign_context(authority.path, *authority.issue("lot-1"))
    assert await answer(ports["strict"], own) == "good"
    assert "certificate_file" in await answer(
        ports["strict"], foreign_context(authority.path, None, None)
    )
    strange = foreign_context(authority.path, *Authority(tmp_path, "other").issue("lot-1"))
    assert "does not know the authority" in await answer(ports["strict"], strange)


@pytest.mark.slow
def test_unusable_files_are_rejected_with_the_reason(tmp_path):
    authority = Authority(tmp_path)
    certificate, key = authority.issue("a")
    text = authority.path.read_text()
    authority.path.write_bytes(b"\xef\xbb\xbf" + text.replace("\n", "\r\n").encode())
    foreign_context(authority.path, certificate, key)
    for files, says in (
        ((tmp_path / "none", None, None), "No such file"),
        ((key, None, None), "no certificate"),
        ((None, certificate, authority.issue("b")[1]), "do not match"),
        ((None, key, key), "do not match"),
        ((None, tmp_path / "none", key), "No such file"),
    ):
        with pytest.raises(SecretUnusable, match=says):
            foreign_context(*files)
    key.chmod(0o644)
    with pytest.raises(SecretUnusable, match="chmod 600"):
        foreign_context(None, certificate, key)
    locked = tmp_path / "locked.pem"
    command = ["openssl", "pkey", "-in", key, "-aes256", "-passout", "pass:x", "-out", locked]
    subprocess.run(command, check=True)
    locked.chmod(0o600)
    with pytest.raises(SecretUnusable, match="needs a password"):
        foreign_context(None, certificate, locked)


def written(folder, name, text):
    path = folder / f"{name}.toml"
    path.write_text(f'device = "{name}"\n[broker]\nport = 0\n{text}')
    return path


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ('certificate_file = "c"', "no private_key_file"),
        ('private_key_file = "c"', "no certificate_file"),
        ('tls = false\nca_file = "c"', "tls = false"),
        ('tls = "yes"', "true or false"),
        ('key_file = "c"', "unknown key"),
    ],
)
def test_invalid_tls_settings_are_rejected(tmp_path, text, says):
    path = written(
        tmp_path, "a", f'[[bridge]]\nname = "x"\nhost = "h"\nin=[{{filter="a"}}]\n{text}'
    )
    with pytest.raises(ConfigError, match=says):
        load(path)


@pytest.mark.parametrize(
    ("text", "port"),
    [("", 1883), ("tls = true", 8883), ('ca_file = "c"', 8883), ("tls = true\nport = 5", 5)],
)
def test_default_port_depends_on_tls(tmp_path, text, port):
    path = written(tmp_path, "a", f'[[hub]]\nhost = "h"\nintegrity = "none"\n{text}')
    assert load(path).hub[0].port == port


@pytest.mark.slow
@needs_mosquitto
async def test_hub_and_bridge_work_over_tls(plant, tmp_path, monkeypatch):
    monkeypatch.setattr(announcements, "LISTEN_MS", 100)
    authority, ports = plant
    certificate, key = authority.issue("devices")
    text = f"""
[[hub]]
host = "127.0.0.1"
port = {ports["good"]}
integrity = "none"
ca_file = "{authority.path}"

[[bridge]]
name = "plant"
host = "localhost"
port = {ports["strict"]}
ca_file = "{authority.path}"
certificate_file = "{certificate}"
private_key_file = "{key}"
in = [{{ filter = "machines/#" }}]
"""

    devices = []
    for name in ("lot-1", "lot-2"):
        path = written(tmp_path, name, text)
        assert not [found for found in findings(path) if "plant" in found.what and found.advice]
        devices.append(Device(load(path)))
        await devices[-1].start()
    one, other = devices
    await until(lambda: established(one.node) == {"lot-2"}, "a link")
    await until(
        lambda: "active" in [d.report()["bridges"][0]["state"] for d in devices], "the bridge"
    )
    # Retained, since the other device may yet take over.
    arguments = ["-p", str(ports["plain"]), "-t", "machines/press", "-m", "12", "-q", "1", "-r"]
    machine = await asyncio.create_subprocess_exec("mosquitto_pub", *arguments)
    await machine.wait()
    await until(
        lambda: other.node.retained_value("machines/press") == b"12", "the machine's message"
    )
    for device in devices:
        await device.stop()


async def test_bridge_offers_its_alpn_name(tmp_path):
    authority, chosen = Authority(tmp_path), []
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*authority.issue("cloud", "127.0.0.1"))
    context.set_alpn_protocols(["http/1.1", "x-amzn-mqtt-ca"])

    def serve(_, writer):
        chosen.append(writer.get_extra_info("ssl_object").selected_alpn_protocol())
        writer.transport.abort()

    async with await asyncio.start_server(serve, "127.0.0.1", 0, ssl=context) as server:
        lookup = HostLookup(*server.sockets[0].getsockname())
        bridge = BridgeConfig(
            "cloud", "127.0.0.1", ca_file=str(authority.path), alpn="x-amzn-mqtt-ca"
        )
        with pytest.raises(ConnectionError):
            await connect(lookup, bridge.at("home").address.tls, b"", PacketIgnorer())
    assert chosen == ["x-amzn-mqtt-ca"]
