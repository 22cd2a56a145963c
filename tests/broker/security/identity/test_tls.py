"""Which devices and clients may connect over TLS, and how refused ones are counted, on real sockets."""

import asyncio
import contextlib
import shutil
import ssl
import time

import pytest

from flockmq.device import Device
from flockmq_agent.core.config.device_config import load
from flockmq_broker.base.runtime.host_lookup import HostLookup
from flockmq_broker.mqtt import packets
from flockmq_broker.security.identity.limits import DAY_MS, GRACE_DAYS
from flockmq_broker.security.identity.member import Role, WallClockReading
from flockmq_broker.security.identity.tls import serve_tls_1_2
from flockmq_broker.server.links.link import Neighbour
from flockmq_broker.services.discovery.introduction import IntroductionError, identify_device
from tests.broker.node.fleet import Listener, established
from tests.broker.security.identity.fleet import T_MS, FleetIdentities
from tests.broker.security.identity.nodes import client_context, running
from tests.support.waiting import DEADLINE_S, until

LOOPS = pytest.mark.event_loop("asyncio", "uvloop")


def dial(node, name, other):
    node.dial(Neighbour(name, "127.0.0.1", other.link_port))


async def link(tmp_path, dialler, dialled):
    """Run two devices, given as (name, TlsAt), until the first has a link to the second."""

    (name, tls), (other_name, other_tls) = dialler, dialled
    members = (name, tmp_path, tls), (other_name, tmp_path, other_tls)
    async with running(*members) as (node, other):
        dial(node, other_name, other)
        await until(lambda: established(node) and established(other), "a link")


@pytest.fixture
def fleet(tmp_path):
    return FleetIdentities(tmp_path)


def clock_at(now_ms, *, synchronised=True):
    return lambda: WallClockReading(now_ms, synchronised)


@pytest.mark.slow
@LOOPS
async def test_devices_of_a_fleet_link(fleet, tmp_path):
    a_tls, b_tls = fleet.tls("a"), fleet.tls("b")

    async with running(("a", tmp_path, a_tls), ("b", tmp_path, b_tls)) as (a, b):
        listener = Listener(b)
        dial(a, "b", b)
        await until(lambda: "b" in established(a) and "a" in established(b), "a link")
        await a.publish("t", b"x" * 200_000, qos=1)
        await until(lambda: listener.payloads("t"), "the message")
        assert listener.payloads("t") == [b"x" * 200_000]
        assert (a_tls.trust.statistics().refused, b_tls.trust.statistics().refused) == ({}, {})


async def refusals(fleet, tmp_path, other_tls, name, *, clock=None, dialled="a"):
    """Let `other_tls` dial device a as `name`; return the refusals that both count, and the error of the dialler."""

    a_tls = fleet.tls("a", clock)
    async with running(("a", tmp_path, a_tls), (name, tmp_path, other_tls)) as (a, node):
        dial(node, dialled, a)
        await until(
            lambda: a_tls.trust.statistics().refused or other_tls.trust.statistics().refused,
            "a refusal",
        )
        await until(node.links.failures, "a reason")
        assert not established(a)
        assert not established(node)
        mine, theirs = (t.trust.statistics() for t in (a_tls, other_tls))
        return set(mine.refused), set(theirs.refused), node.links.failures()[dialled]


@pytest.mark.slow
@pytest.mark.event_loop("uvloop")
async def test_device_of_another_fleet_is_refused(fleet, tmp_path):
    """Both sides refuse the other's certificate."""
    (tmp_path / "x").mkdir()
    other_tls = FleetIdentities(tmp_path / "x").tls("b")
    _, theirs, error = await refusals(fleet, tmp_path, other_tls, "b")
    assert theirs == {"its certificate is not signed by this fleet's authority"}
    assert error == "its certificate is not signed by this fleet's authority"


@pytest.mark.slow
@pytest.mark.event_loop("uvloop")
async def test_device_with_another_name_than_its_certificate_is_refused(fleet, tmp_path):
    mine, _, error = await refusals(fleet, tmp_path, fleet.tls("b"), "c")
    assert mine == {"wrong name or role"}
    assert "refuses this device" in error


@pytest.mark.slow
@pytest.mark.event_loop("uvloop")
async def test_dialler_refuses_another_device_than_expected(fleet, tmp_path):
    """It disconnects before it sends any MQTT packet."""
    _, theirs, error = await refusals(fleet, tmp_path, fleet.tls("b"), "b", dialled="c")
    assert theirs == {"wrong name or role"}
    assert "device a at 127.0.0.1, expected device c" in error


@pytest.mark.slow
@pytest.mark.parametrize("role", [Role.VIEWER, Role.OPERATOR])
@pytest.mark.event_loop("uvloop")
async def test_operators_and_viewers_cannot_link(fleet, tmp_path, role):
    fleet.join("b", role)
    mine, _, _ = await refusals(fleet, tmp_path, fleet.tls("b"), "b")
    assert mine == {"wrong name or role"}


@pytest.mark.slow
@pytest.mark.event_loop("uvloop")
async def test_device_is_refused_after_its_grace_period(fleet, tmp_path):
    fleet.join("b", days=1)
    late_ms = T_MS + (1 + GRACE_DAYS) * DAY_MS + 1
    other_tls = fleet.tls("b", clock_at(T_MS))  # its own clock has stopped
    mine, _, _ = await refusals(fleet, tmp_path, other_tls, "b", clock=clock_at(late_ms))
    assert mine == {"expired"}


@pytest.mark.slow
@pytest.mark.event_loop("uvloop")
async def test_device_can_link_in_its_grace_period(fleet, tmp_path):
    fleet.join("b", days=1)
    clock = clock_at(T_MS + 2 * DAY_MS)
    a_tls, b_tls = fleet.tls("a", clock), fleet.tls("b", clock)

    await link(tmp_path, ("b", b_tls), ("a", a_tls))
    assert a_tls.trust.statistics().graced == 1
    assert b_tls.trust.statistics().standing == "expired, in its grace period"
    assert b_tls.trust.statistics().days_left == -1


@pytest.mark.slow
@pytest.mark.event_loop("uvloop")
async def test_certificate_that_is_not_valid_yet_is_refused_if_the_clock_is_synchronised(
    fleet, tmp_path
):
    fleet.join("b", at_ms=T_MS + 2 * DAY_MS)
    mine, _, _ = await refusals(fleet, tmp_path, fleet.tls("b"), "b")
    assert mine == {"not valid yet"}


@pytest.mark.slow
@pytest.mark.event_loop("uvloop")
async def test_device_with_a_clock_of_1970_can_link(fleet, tmp_path):
    """Its clock is not synchronised, and earlier than the dates of all certificates."""
    a_tls, b_tls = fleet.tls("a", clock_at(0, synchronised=False)), fleet.tls("b")

    await link(tmp_path, ("a", a_tls), ("b", b_tls))
    assert a_tls.trust.statistics().standing == "good"


@pytest.mark.slow
@pytest.mark.event_loop("uvloop")
async def test_wrong_unsynchronised_clock_locks_out_no_device(fleet, tmp_path):
    """It shows 2042, but certificates that were valid when the newest one was signed are accepted."""
    fleet.join("b", days=60, at_ms=T_MS - 50 * DAY_MS)
    astray = clock_at(T_MS + 12 * 365 * DAY_MS, synchronised=False)
    a_tls, b_tls = fleet.tls("a", astray), fleet.tls("b", astray)

    await link(tmp_path, ("a", a_tls), ("b", b_tls))
    assert a_tls.trust.statistics().graced == 1
    a_tls.trust.clock = clock_at(T_MS + 12 * 365 * DAY_MS)  # the same clock, but synchronised
    assert a_tls.trust.statistics().standing == "expired"


def test_time_is_not_before_the_newest_certificate(fleet):
    """A device with a wrong clock learns the time from certificates of others."""
    trust = fleet.trust("a", clock_at(0, synchronised=False))
    fleet.join("b", at_ms=T_MS + 40 * DAY_MS)
    later = fleet.trust("b").certificate
    before = trust.moment().now_ms
    fields = {
        "subject": ((("organizationalUnitName", "device"),),),
        "subjectAltName": (("URI", "spiffe://town/device/b"),),
        "serialNumber": f"{later.serial:x}",
        "notBefore": time.strftime(
            "%b %d %H:%M:%S %Y GMT", time.gmtime(later.not_before_ms / 1000)
        ),
        "notAfter": time.strftime("%b %d %H:%M:%S %Y GMT", time.gmtime(later.not_after_ms / 1000)),
    }
    trust.admit(fields, "192.0.2.1")
    assert trust.moment() == (before + 40 * DAY_MS, False)


@pytest.mark.slow
@pytest.mark.event_loop("uvloop")
async def test_revoked_device_is_refused(fleet, tmp_path):
    fleet.join("b")
    other_tls = fleet.tls("b")
    revocations = fleet.revoke("b")
    fleet.trust("a").adopt_revocations(revocations)
    mine, _, _ = await refusals(fleet, tmp_path, other_tls, "b")
    assert mine == {"revoked"}


@pytest.mark.slow
@pytest.mark.parametrize("dialler", [0, 1])
@pytest.mark.event_loop("uvloop")
async def test_links_of_a_revoked_device_are_closed(fleet, tmp_path, dialler):
    a_tls, b_tls = fleet.tls("a"), fleet.tls("b")

    async with running(("a", tmp_path, a_tls), ("b", tmp_path, b_tls)) as nodes:
        a, b = nodes
        dial(nodes[dialler], "ba"[dialler], nodes[1 - dialler])
        await until(lambda: established(a) and established(b), "a link")
        assert a_tls.trust.adopt_revocations(fleet.revoke("b"))
        a.recheck_certificates()
        await until(lambda: not established(a) and not established(b), "the end of the link")
        await until(lambda: a_tls.trust.statistics().refused, "another attempt")
    assert set(a_tls.trust.statistics().refused) == {"revoked"}


@pytest.mark.event_loop("uvloop")
async def test_device_with_an_identity_refuses_links_without_tls(fleet, tmp_path):
    a_tls = fleet.tls("a")

    async with running(("a", tmp_path, a_tls), ("b", tmp_path, None)) as (a, b):
        b.dial(Neighbour("a", "127.0.0.1", a.port))
        await until(lambda: a_tls.trust.statistics().refused, "a refusal")
        assert not established(a)
    assert set(a_tls.trust.statistics().refused) == {"a link without TLS"}


@pytest.mark.slow
@LOOPS
@pytest.mark.parametrize("secured", [True, False], ids=["to the plain port", "to the TLS port"])
async def test_dialler_says_that_ports_may_be_confused(fleet, tmp_path, secured, caplog):
    tls = fleet.tls("b") if secured else None
    async with running(("a", tmp_path, fleet.tls("a")), ("b", tmp_path, tls)) as (a, b):
        b.dial(Neighbour("a", "127.0.0.1", a.port if secured else a.link_port))
        await until(b.links.failures, "a failure")
        reason = b.links.failures()["a"]
    assert reason.endswith("mixed up?" if secured else "this device needs [tls]"), reason
    if secured:
        assert "a client without a name sent a TLS handshake" in caplog.text


@pytest.mark.slow
@LOOPS
@pytest.mark.parametrize("secured", [True, False], ids=["to the plain port", "to the TLS port"])
async def test_question_at_the_wrong_port_says_that_ports_may_be_confused(fleet, tmp_path, secured):
    trust = fleet.tls("b").trust if secured else None
    async with running(("a", tmp_path, fleet.tls("a"))) as (a,):
        port = a.port if secured else a.link_port
        with pytest.raises(IntroductionError, match="it closes the connection; are the ports"):
            await identify_device(HostLookup("127.0.0.1", port), "s", trust)


@pytest.mark.slow
@pytest.mark.event_loop("uvloop")
async def test_revoked_device_is_told_to_check_its_certificate(fleet, tmp_path):
    """It may not know, since the others no longer tell it anything."""
    tls, revoked = fleet.tls("a"), fleet.tls("b")
    tls.trust.adopt_revocations(fleet.revoke("b"))

    async def story():
        async with running(("a", tmp_path, tls), ("b", tmp_path, revoked)) as (a, b):
            with pytest.raises(IntroductionError, match=r"CONNACK 05.*revoked or expired"):
                await identify_device(HostLookup("127.0.0.1", a.link_port), "s", revoked.trust)
            dial(b, "a", a)
            await until(b.links.failures, "a refusal")
            return b.links.failures()["a"]

    assert "revoked or expired" in await story()


# Clients.


@contextlib.asynccontextmanager
async def client(port, secured, client_id="phone"):
    """Connect; give reader, writer, and the return code in the CONNACK."""
    reader, writer = await asyncio.open_connection("localhost", port, ssl=secured)
    try:
        async with asyncio.timeout(DEADLINE_S):
            writer.write(packets.encode_connect(client_id, 0))
            yield reader, writer, (await reader.readexactly(4))[3]
    finally:
        writer.transport.abort()
        with contextlib.suppress(OSError):
            await writer.wait_closed()


async def connack(port, secured, client_id="phone"):
    """Connect and disconnect; return the return code in the CONNACK."""
    async with client(port, secured, client_id) as (_, _, code):
        return code


@pytest.mark.slow
@LOOPS
async def test_refused_clients_are_counted_by_reason(fleet, tmp_path):
    a_tls = fleet.tls("a")
    (tmp_path / "x").mkdir()
    other = FleetIdentities(tmp_path / "x")
    of_another = client_context(other, "spy")
    of_another.load_verify_locations(fleet.authority / "ca.pem")
    old = client_context(fleet, "old")
    old.minimum_version = old.maximum_version = ssl.TLSVersion.TLSv1_2

    async with running(("a", tmp_path, a_tls)) as (a,):
        port = a.link_port
        for secured in (client_context(fleet), of_another, old):
            with pytest.raises((OSError, EOFError)):
                await connack(port, secured)
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(packets.encode_connect("plain", 0))
        with contextlib.suppress(ConnectionResetError):
            assert b"\x20" not in await reader.read()  # no CONNACK
        writer.close()
        assert await connack(port, client_context(fleet, "screen")) == 0
        await until(lambda: len(a_tls.trust.statistics().refused) == 4, "four reasons")
    assert a_tls.trust.statistics().refused == {
        "it sent no certificate": 1,
        "its certificate is not signed by this fleet's authority": 1,
        "it does not support TLS 1.3; for microcontrollers set tls_1_2 = true in [tls]": 1,
        "it does not use TLS; are the ports for TLS and plain MQTT mixed up?": 1,
    }


def by_tls_1_2(fleet, name, ciphers="DEFAULT"):
    """Return the TLS context of a microcontroller."""
    made = client_context(fleet, name, Role.DEVICE)
    made.maximum_version = ssl.TLSVersion.TLSv1_2
    made.set_ciphers(ciphers)
    return made


@pytest.mark.slow
@LOOPS
async def test_clients_may_use_tls_1_2_if_allowed_but_links_may_not(fleet, tmp_path):
    a_tls = fleet.tls("a")
    serve_tls_1_2(a_tls.trust.server)
    chip = by_tls_1_2(fleet, "chip")

    async with running(("a", tmp_path, a_tls), ("b", tmp_path, fleet.tls("b"))) as (a, b):
        port = a.link_port
        assert await connack(port, chip, "chip") == 0
        assert await connack(port, client_context(fleet, "screen")) == 0
        assert await connack(port, chip, "mesh-chip") == 5, "a link needs TLS 1.3"
        weak = by_tls_1_2(fleet, "chip", "AES128-SHA:AES128-GCM-SHA256:ECDHE-ECDSA-AES128-SHA")
        with pytest.raises((OSError, EOFError)):
            await connack(port, weak, "chip")
        a_tls.trust.adopt_revocations(fleet.revoke("chip"))
        assert await connack(port, chip, "chip") == 5, "also if its TLS session is resumed"
        dial(b, "a", a)
        await until(lambda: "b" in established(a), "a link")
    assert a_tls.trust.statistics().refused == {
        "a link over TLSv1.2": 1,
        "it supports no cipher suite of this device": 1,
        "revoked": 1,
    }


@pytest.mark.slow
@pytest.mark.parametrize("allowed", [True, False])
@pytest.mark.event_loop("uvloop")
async def test_tls_1_2_is_allowed_in_device_toml(tmp_path, allowed):
    fleet = FleetIdentities(tmp_path, now_ms=int(time.time() * 1000))
    fleet.join("a")
    chip = by_tls_1_2(fleet, "chip")
    tls = f'identity = "a"\nhost = "127.0.0.1"\nport = 0\ntls_1_2 = {str(allowed).lower()}\n'
    (tmp_path / "device.toml").write_text(f'device = "a"\n[broker]\nport = 0\n[tls]\n{tls}')

    async def story():
        device = Device(load(tmp_path / "device.toml"))
        await device.start()
        try:
            return await connack(device.node.link_port, chip, "chip")
        except (OSError, EOFError):
            return None
        finally:
            await device.stop()

    assert await story() == (0 if allowed else None)


@pytest.mark.slow
@pytest.mark.event_loop("uvloop")
async def test_viewer_has_no_grace_period(fleet, tmp_path):
    a_tls = fleet.tls("a", clock_at(T_MS + 2 * DAY_MS))
    fleet.join("screen", Role.VIEWER, days=1)

    async with running(("a", tmp_path, a_tls)) as (a,):
        assert await connack(a.link_port, client_context(fleet, "screen")) == 5
    assert a_tls.trust.statistics().refused == {"expired": 1}
    assert a_tls.trust.statistics().last_refused == "viewer screen at 127.0.0.1: expired"


@pytest.mark.event_loop("uvloop")
async def test_client_cannot_connect_as_a_device(fleet, tmp_path):
    a_tls = fleet.tls("a")

    async with running(("a", tmp_path, a_tls)) as (a,):
        assert await connack(a.link_port, client_context(fleet, "screen"), "mesh-b") == 5
    assert set(a_tls.trust.statistics().refused) == {"wrong name or role"}


@pytest.mark.slow
@pytest.mark.event_loop("uvloop")
async def test_members_with_the_same_client_id_have_their_own_sessions(fleet, tmp_path):
    """A new connection replaces an earlier one of the same member, but not one of another member."""

    async with (
        running(("a", tmp_path, fleet.tls("a"))) as (a,),
        client(a.link_port, client_context(fleet, "screen")) as (one, _, first),
        client(a.link_port, client_context(fleet, "desk")) as (other, writer, second),
    ):
        assert a.statistics().broker.sessions == 2
        async with client(a.link_port, client_context(fleet, "screen")) as (again, _, third):
            assert await one.read() == b""
            writer.write(packets.PINGREQ_PACKET)
            assert await other.readexactly(2) == packets.PINGRESP_PACKET
            assert not again.at_eof()
            assert a.statistics().broker.sessions == 2
        assert (first, second, third) == (0, 0, 0)


@pytest.mark.slow
@pytest.mark.event_loop("uvloop")
async def test_mosquitto_sub_can_connect(fleet, tmp_path):
    """It checks dates by the system clock, so this fleet has the current time."""
    if shutil.which("mosquitto_sub") is None:
        pytest.skip("mosquitto-clients is not installed")

    (tmp_path / "now").mkdir()
    today = FleetIdentities(tmp_path / "now", now_ms=time.time_ns() // 1_000_000)
    a_tls = today.tls("a")
    folder = today.join("screen", Role.VIEWER)
    files = [
        "--cafile",
        folder / "ca.pem",
        "--cert",
        folder / "own.pem",
        "--key",
        folder / "own.key",
    ]

    async with running(("a", tmp_path, a_tls)) as (a,):
        await a.publish("home/lamp", b"on", qos=1, retained=True)
        arguments = f"-p {a.link_port} -t home/# -C 1 -W {DEADLINE_S} -v".split()
        shown = await asyncio.create_subprocess_exec(
            "mosquitto_sub", "-h", "127.0.0.1", *map(str, files), *arguments,
            stdout=asyncio.subprocess.PIPE,
        )  # fmt: skip
        out, _ = await shown.communicate()
        assert out == b"home/lamp on\n"


def publishing(topic, payload, packet_id):
    body = packets.string_field(topic) + packet_id.to_bytes(2, "big") + payload
    return bytes((0x32, len(body))) + body


@pytest.mark.slow
@pytest.mark.event_loop("uvloop")
async def test_clients_may_publish_what_their_role_allows(fleet, tmp_path):
    for name, role in (("desk", Role.OPERATOR), ("screen", Role.VIEWER), ("b", Role.DEVICE)):
        fleet.join(name, role)
    topics = {
        "model": "flock/v1/town/model/occupancy",
        "own": "flock/v1/town/task/a/lamp",
        "other": "flock/v1/town/task/b/lamp",
        "free": "home/lamp",
    }

    async def accepted(node, port, tls, name):
        """Publish on all topics; return those whose value was retained."""
        reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=tls)
        writer.write(packets.encode_connect(f"client-{name}", 0))
        assert (await reader.readexactly(4))[3] == 0
        for packet_id, topic in enumerate(topics.values(), 1):
            writer.write(publishing(topic, name.encode(), packet_id))
            assert await reader.readexactly(4) == b"\x40\x02" + packet_id.to_bytes(2, "big")
        writer.close()
        retained = {what: node.retained_value(topic) for what, topic in topics.items()}
        return {what for what, payload in retained.items() if payload == name.encode()}

    async def story():
        async with running(("a", tmp_path, fleet.tls("a"))) as (a,):
            listener = Listener(a)
            found = {"program": await accepted(a, a.port, None, "program")}
            for name in ("desk", "screen", "b"):
                found[name] = await accepted(a, a.link_port, client_context(fleet, name), name)
            free = listener.payloads("home/lamp")
            return found, free, a.statistics().broker.counters

    found, free, counters = await story()
    assert found == {"program": {"own"}, "desk": {"model"}, "screen": set(), "b": set()}
    assert free == [b"program", b"desk", b"b"]
    assert counters.forbidden == 2 + 2 + 4 + 3
    assert counters.last_forbidden == "flock/v1/town/task/b/lamp by device b"
