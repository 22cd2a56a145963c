"""Sites that meet at a Mosquitto with exactly the files of `flockmq fleet backbone`."""

import asyncio
import contextlib
import json
import re
import shutil
import signal
import ssl
from datetime import timedelta
from functools import partial
from pathlib import Path

import aiomqtt
import msgspec
import pytest

from flockmq.cli.connection.connect import Target, connect, listen
from flockmq.features.sites.backbone import BackboneConnection
from flockmq.features.sites.gateway.model_rollout import VersionImporter
from flockmq_agent.contract.errors import NoDevice
from flockmq_agent.core.config.device_config import ModelConfig
from flockmq_agent.fleet.settings.part import SettingsPart
from flockmq_agent.fleet.settings.setting import Setting
from flockmq_agent.models.manifest import encode_manifest
from flockmq_broker.base.runtime import host_lookup
from flockmq_broker.base.runtime.wall_clock import wall_ms
from flockmq_broker.security.authority.certificate_authority import Authority
from flockmq_broker.security.identity.limits import DAY_MS
from flockmq_broker.security.signing.model_key import ModelKey
from flockmq_broker.services.credentials import pem_payload
from tests.agent.models.manifests import manifest
from tests.broker.optional.bridge.brokers import needs_mosquitto, needs_nats
from tests.features.sites.certified import issue, mosquitto, nats_cluster, start
from tests.features.sites.fleets import obstacle
from tests.support.paths import SHIPPED_MODELS
from tests.support.ports import free_ports
from tests.support.program import assert_one_line
from tests.support.waiting import DEADLINE_S, until

SITES = {"north": ("till-1", "till-2"), "south": ("till-1",)}
"""Devices of both have the same names."""
SHIPPED = SHIPPED_MODELS
RUNS = {"watched", "active"}
"""States of a version that a device runs."""


@pytest.fixture
def fleet(tmp_path, monkeypatch, call):
    """An authority with two sites, and the broker's files."""
    monkeypatch.chdir(tmp_path)
    issue(call, SITES)
    return tmp_path


@pytest.mark.long
@needs_mosquitto
async def test_sites_meet_with_their_own_certificates(fleet, call, monkeypatch):
    port = free_ports(1)
    async with mosquitto(fleet / "backbone", port):
        north = await start(fleet, "north", SITES["north"], port)
        south = await start(fleet, "south", SITES["south"], port)
        try:
            await until(lambda: gateway(south["till-1"])["state"] == "active", "the south")
            topic = "flock/v1/north/obstacle/till-2/seen-1"
            await north["till-2"].node.publish(topic, obstacle())
            async with aiomqtt.Client("127.0.0.1", south["till-1"].node.port) as client:
                await client.subscribe("flock/v1/north/#", qos=1)
                async with asyncio.timeout(DEADLINE_S):
                    async for message in client.messages:
                        if str(message.topic) == topic:
                            break
            # A device of the south passes on who was revoked in the north.
            via = f"127.0.0.1:{south['till-1'].node.link_port}"
            revoked = await asyncio.to_thread(call, "fleet", "revoke", "north/till-2", "--via", via)
            await until(
                lambda: not north["till-1"].report()["links"], "the end of the device's links"
            )
            at_broker = ("--backbone", "--via", f"127.0.0.1:{port}")
            published = await asyncio.to_thread(call, "fleet", "rotate-key", *at_broker)
            identity = partial(lambda device: device.report()["identity"], north["till-1"])
            await until(lambda: identity()["tags"]["fleet_key"] == 3, "the newest key")
            count = identity()["revoked"]
            # Under a name that its certificate lacks, as through a tunnel, it is still the backbone.
            found = host_lookup._addresses("127.0.0.1", port)
            monkeypatch.setattr(host_lookup, "_addresses", lambda *_: found)
            by_other_name = ("--backbone", "--via", f"other.localhost:{port}")
            tunnelled = await asyncio.to_thread(call, "fleet", "rotate-key", *by_other_name)
        finally:
            for device in (*north.values(), *south.values()):
                await device.stop()
    assert (revoked[0], "published to site south" in revoked[1], count) == (0, True, 1)
    assert (published[0], "published to all sites" in published[1]) == (0, True)
    assert tunnelled.code == 0, tunnelled.err


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("client", [connect, listen])
@pytest.mark.parametrize(
    ("holder", "host", "is_accepted"),
    [
        ("backbone", "tunnel.localhost", True),
        ("other/backbone", "127.0.0.1", False),
        ("north-till-1", "tunnel.localhost", False),
        ("north-till-1", "127.0.0.1", True),
    ],
)
async def test_only_the_fleets_backbone_may_answer_under_any_name(
    fleet, call, client, holder, host, is_accepted
):
    async def serve(reader, writer):
        with contextlib.closing(writer), contextlib.suppress(OSError):
            heard.extend(await reader.read(1))
            writer.write(b"\x20\x03\x00\x87\x00")  # CONNACK: not authorised

    (fleet / "other").mkdir()
    with contextlib.chdir(fleet / "other"):
        await asyncio.to_thread(issue, call, SITES)
    heard, context = bytearray(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    (key,) = (fleet / holder).glob("own.key" if "till" in holder else "*.key")
    context.load_cert_chain(key.with_suffix(".pem"), key)
    async with await asyncio.start_server(serve, "127.0.0.1", 0, ssl=context) as server:
        port = server.sockets[0].getsockname()[1]
        target = Target(host, port, identity=fleet / "south-till-1").at_backbone()
        with pytest.raises(NoDevice):
            async with client(target._replace(host="127.0.0.1")):
                pass
    assert bool(heard) == is_accepted


@pytest.mark.long
@needs_mosquitto
def test_one_command_brings_a_version_to_the_sites_that_it_names(fleet, call):
    """Each site gets the files from the backbone; the other one follows with the next command."""
    assert call("fleet", "issue", "desk", "--role", "operator", "--out", "desk")[0] == 0
    shutil.copytree(SHIPPED / "forecaster-1", fleet / "models" / "forecaster-1")
    model = ModelConfig(directory=str(fleet / "models"), options={"junction": "j-1-1"})

    def publish(port, site, *more):
        to = ("--host", "127.0.0.1", "--port", port, "--identity", "desk", *more)
        return call("model", "publish", "forecaster-2", "--site", site, *to)

    def publish_within(port):
        to = ("--host", "127.0.0.1", "--port", port, "--identity", "desk")
        return call("model", "publish", "forecaster-1", *to)

    def state(device):
        known = device.world.snapshot().model_status.get(("till-1", "forecaster"))
        return known.state if known is not None else ""

    async def story():
        port = free_ports(1)
        async with mosquitto(fleet / "backbone", port):
            north = await start(fleet, "north", SITES["north"], port, model)
            south = await start(fleet, "south", SITES["south"], port, model)
            try:
                for devices in (north, south):
                    await until(
                        lambda at=devices["till-1"]: gateway(at)["counters"].get("out"), "a summary"
                    )
                first = await asyncio.to_thread(publish, port, "north")
                await until(lambda: state(north["till-1"]) in RUNS, "the version in the north")
                before = state(south["till-1"])
                outdated = await asyncio.to_thread(publish, port, "north", "--after", "7")
                assert_one_line(outdated, "--after 7: that is not the current counter")
                within = await asyncio.to_thread(publish_within, north["till-1"].node.link_port)
                await summary_with(fleet, port, counter_in(within))
                unaware = await asyncio.to_thread(
                    publish, port, "north", "--after", str(counter_in(first))
                )
                assert_one_line(unaware, f"within the site has counter {counter_in(within)}")
                alone = await asyncio.to_thread(
                    publish, port, "north", "--wait-for", "1", "--first"
                )
                assert_one_line(alone, "--first and --wait-for cannot be used with --site")
                viewer = await asyncio.to_thread(publish, port, "all", "--identity", "north-till-1")
                assert_one_line(viewer, "only an operator may publish models")
                second = await asyncio.to_thread(publish, port, "all")
                await until(lambda: state(south["till-1"]) in RUNS, "the version in the south")
                return first, before, second
            finally:
                for device in (*north.values(), *south.values()):
                    await device.stop()

    first, before, second = asyncio.run(story())
    assert (first[0], "current at site north" in first[1], before) == (0, True, "")
    assert (second[0], second[1].count("is current at site")) == (0, 2)


def counter_in(published):
    """Return the counter that `flockmq model publish` has printed."""
    return int(re.search(r"counter (\d+)", published[1])[1])


async def summary_with(folder, port, counter):
    """Wait until the north's summary has this counter of the forecaster."""
    async with asyncio.timeout(DEADLINE_S), await connected(port, tls(folder, "south")) as south:
        await south.subscribe("flock/v1/+/summary")
        async for message in south.messages:
            if json.loads(message.payload).get("counters", {}).get("forecaster") == counter:
                return


@pytest.mark.slow
@needs_mosquitto
def test_history_has_the_value_of_an_operator_who_lost_at_the_broker(fleet, call):
    """Both replaced nothing, and the newer value comes first."""
    for name in ("anna", "bert"):
        assert call("fleet", "issue", name, "--role", "operator", "--out", name)[0] == 0

    def signed(name, value, counter):
        setting = Setting("north", "limit", counter, wall_ms(), msgspec.Raw(value))
        return ModelKey(fleet / name, wall_ms()).sign(msgspec.json.encode(setting), "setting")

    async def story():
        port = free_ports(1)
        async with mosquitto(fleet / "backbone", port):
            (north,) = (await start(fleet, "north", ["till-1"], port)).values()
            try:
                await until(lambda: gateway(north)["state"] == "active", "the north")
                async with await connected(port, login(fleet / "anna")) as client:
                    for what in (signed("anna", b"1", 20), signed("bert", b"2", 10)):
                        await client.publish("flock/v1/north/setting/limit", what, retain=True)
                await until(lambda: len(history(north, "limit")) == 2, "both values")
                return history(north, "limit"), north.setting("limit")
            finally:
                await north.stop()

    assert asyncio.run(story()) == ([("bert", "2"), ("anna", "1")], 1)


@pytest.mark.slow
@needs_mosquitto
def test_older_version_does_not_stop_one_whose_files_are_still_coming(fleet, call, monkeypatch):
    assert call("fleet", "issue", "anna", "--role", "operator", "--out", "anna")[0] == 0
    key, entered, begun, ended = ModelKey(fleet / "anna", wall_ms()), [], [], []
    versions = [
        key.sign(encode_manifest(manifest(site="north", name="forecast", counter=counter)))
        for counter in (20, 10, 30)
    ]

    async def adopt(_, message):
        begun.append(versions.index(message.payload))
        try:
            await asyncio.Event().wait()
        finally:
            ended.append(versions.index(message.payload))

    def enter(backbone, message, enter=BackboneConnection._enter):
        enter(backbone, message)
        entered.append(message.payload)

    monkeypatch.setattr(VersionImporter, "adopt", adopt)
    monkeypatch.setattr(BackboneConnection, "_enter", enter)

    async def story():
        port, topic = free_ports(1), "flock/v1/north/model/forecast"
        async with mosquitto(fleet / "backbone", port):
            (north,) = (await start(fleet, "north", ["till-1"], port)).values()
            try:
                async with await connected(port, login(fleet / "anna")) as client:
                    await client.publish(topic, versions[0], qos=1, retain=True)
                    await until(lambda: begun, "the first version")
                    await client.publish(topic, versions[1], qos=1, retain=True)
                    await until(lambda: versions[1] in entered, "the older one")
                    await client.publish(topic, versions[2], qos=1, retain=True)
                    await until(lambda: 2 in begun and 0 in ended, "the newest one instead")
                    assert 1 not in begun
            finally:
                await north.stop()

    asyncio.run(story())


def history(device, name):
    known = json.loads(device._parts.require(SettingsPart).current("local/flockmq/settings")[0][1])
    return [
        (each["operator"], each["version"]) for each in known.get(name, {"history": []})["history"]
    ]


def gateway(device):
    return device.report()["bridges"][0]


def tls(folder, site):
    """How a gateway of a site logs in."""
    return login(folder / f"{site}-till-1")


def login(identity):
    """How a member logs in."""
    return aiomqtt.TLSParameters(
        ca_certs=str(identity / "ca.pem"),
        certfile=str(identity / "own.pem"),
        keyfile=str(identity / "own.key"),
    )


async def believed(port, folder, qos):
    """What the north hears of what the south publishes."""
    async with asyncio.timeout(DEADLINE_S), await connected(port, tls(folder, "north")) as north:
        await north.subscribe("flock/v1/#", qos=qos)
        for topic in (
            "north/summary",
            "south/summary",
            "north/wanted-by/south/till-1",
            "north/wanted-by/west/till-1",
            "south/part",
        ):
            # Mosquitto 2.0.11 disconnects clients whose message it refuses.
            with contextlib.suppress(aiomqtt.MqttError):
                async with await connected(port, tls(folder, "south")) as south:
                    await south.publish(f"flock/v1/{topic}", "x", qos=1, retain=True, timeout=5)
        topics = []
        async for message in north.messages:
            topics.append(str(message.topic))
            if topics[-1].endswith("part"):
                return topics
    raise AssertionError("the connection has ended")


ALLOWED = ["flock/v1/south/summary", "flock/v1/north/wanted-by/south/till-1", "flock/v1/south/part"]


@pytest.mark.slow
@needs_mosquitto
async def test_site_cannot_write_for_another(fleet):
    """The broker drops what a gateway of the south publishes for the north."""

    port = free_ports(1)
    async with mosquitto(fleet / "backbone", port):
        assert await believed(port, fleet, 1) == ALLOWED


@pytest.mark.slow
@needs_mosquitto
def test_setting_for_a_site_that_is_away_outlives_a_kill_of_the_broker(fleet, call):
    assert call("fleet", "issue", "desk", "--role", "operator", "--out", "desk")[0] == 0
    topic = "flock/v1/south/setting/speed"

    async def story():
        port = free_ports(1)
        to = ("--site", "south", "--host", "127.0.0.1", "--port", port, "--identity", "desk")
        async with mosquitto(fleet / "backbone", port) as process:
            async with await connected(port, tls(fleet, "south")) as south:
                await south.publish("flock/v1/south/summary", b"{}", qos=1, retain=True)
            done = await asyncio.to_thread(call, "setting", "set", "speed", "5", *to)
            process.kill()
            await process.wait()
        async with (
            mosquitto(fleet / "backbone", port),
            asyncio.timeout(DEADLINE_S),
            await connected(port, tls(fleet, "south")) as south,
        ):
            await south.subscribe(topic)
            async for message in south.messages:
                return done[0], str(message.topic)
        raise AssertionError("the connection has ended")

    assert asyncio.run(story()) == (0, topic)


@pytest.mark.slow
def test_changes_in_the_brokers_configuration_are_kept(fleet, call):
    path = fleet / "backbone" / "mosquitto.conf"
    made = path.read_text()
    assert (fleet / "backbone" / "acl").stat().st_mode & 0o777 == 0o600
    own = made.replace("listener 8883", "listener 8884\nmax_connections 50")
    own = own.replace("max_queued_messages 0\n", "") + "log_type error\n"
    path.write_text(own)
    assert "your changes in backbone/mosquitto.conf are kept" in call("fleet", "backbone", "::1")[1]
    assert path.read_text() == own
    call("fleet", "backbone", "::1", "--folder", "/etc/backbone")
    there = str(fleet / "backbone")
    moved = [line.replace(there, "/etc/backbone") for line in own.splitlines()]
    assert set(path.read_text().splitlines()) == {
        x for x in moved if not x.startswith(("user", "# If"))
    }


def test_configuration_of_an_earlier_release_is_brought_up_to_date(fleet, call):
    path = fleet / "backbone" / "mosquitto.conf"
    made = path.read_text()
    path.with_name("mosquitto.conf.made").unlink()
    first, _, rest = made.partition("autosave_on_changes true\nautosave_interval 300\n")
    path.write_text(f"{first}autosave_interval 60\n{rest}log_type error\n")
    call("fleet", "backbone", "127.0.0.1")
    assert path.read_text() == f"{made}log_type error\n"


@pytest.mark.slow
@needs_nats
def test_nats_server_has_the_same_rules_and_a_line_for_each_site(tmp_path, monkeypatch, call):
    monkeypatch.chdir(tmp_path)
    issue(call, SITES, nats=1)

    def join_west():
        assert call("fleet", "issue", "till-1", "--site", "west")[0] == 0
        Path("identity-west-till-1").rename("west-till-1")
        return call("fleet", "backbone", "--nats", "127.0.0.1")

    async def story():
        async with nats_cluster(tmp_path / "backbone") as ((port,), (node,)):
            heard = await believed(port, tmp_path, 0)
            status, shown, _ = await asyncio.to_thread(join_west)
            with pytest.raises(aiomqtt.MqttError, match=r"(?i)not authori"):
                async with aiomqtt.Client("127.0.0.1", port, tls_params=tls(tmp_path, "west")):
                    pass
            node.send_signal(signal.SIGHUP)  # as `nats-server --signal reload` does
            async with asyncio.timeout(DEADLINE_S), await connected(port, tls(tmp_path, "west")):
                return heard, status, shown

    heard, status, shown = asyncio.run(story())
    assert heard == ALLOWED
    assert (status, "it admits: north, south, west;" in shown) == (0, True)


@pytest.mark.slow
@needs_mosquitto
def test_status_says_which_certificate_is_wrong_or_expires(fleet, call):
    assert call("fleet", "issue", "lone", "--out", "east-lone")[0] == 0
    shutil.copytree(fleet / "north-till-1", fleet / "west-till-1")
    with Authority.at(fleet / "ca", wall_ms()) as authority:
        made_ms, life = wall_ms() - 80 * DAY_MS, timedelta(days=87.5)
        pem, key = authority.broker_credentials(["127.0.0.1"], made_ms, life)
    (fleet / "backbone" / "broker.pem").write_bytes(pem)
    (fleet / "backbone" / "broker.key").write_bytes(key)

    def said(device):
        return " ".join([gateway(device)["last_failure"], *device.report()["identity"]["expiring"]])

    async def story():
        port = free_ports(1)
        async with mosquitto(fleet / "backbone", port):
            for site, device, expected in (
                ("east", "lone", "specifies no site, so the broker refuses what it publishes; run"),
                ("west", "till-1", "is for site north, but its device.toml says west"),
                (
                    "south",
                    "till-1",
                    "the backbone broker expires in 7 days: run `flockmq fleet backbone`",
                ),
            ):
                running = (await start(fleet, site, [device], port))[device]
                try:
                    await until(
                        lambda at=running, text=expected: text in said(at),
                        expected,
                    )
                finally:
                    await running.stop()

    asyncio.run(story())


@pytest.mark.slow
@needs_mosquitto
async def test_gateway_leaves_the_broker_when_it_learns_that_it_is_revoked(fleet):
    """The broker admits it until it is restarted."""

    port = free_ports(1)
    async with mosquitto(fleet / "backbone", port):
        running = (await start(fleet, "north", ["till-1"], port))["till-1"]
        try:
            await until(lambda: gateway(running)["state"] == "active", "the gateway")
            with Authority.at(fleet / "ca", wall_ms()) as authority:
                authority.revoke("north/till-1", wall_ms())
                revoked = pem_payload(authority.revocation_list(wall_ms()))
            await running.node.publish("flock/v1/north/revocation/shops", revoked)
            await until(lambda: gateway(running)["state"] == "away", "that it leaves")
            await until(lambda: "revoked" in gateway(running)["last_failure"], "the reason")
        finally:
            await running.stop()


def test_hosts_that_make_no_cluster_are_refused(fleet, call):
    done = call("fleet", "backbone", "--nats", "192.0.2.1", "192.0.2.2")
    assert_one_line(done, "a cluster of two nats-servers stops when one of them does")
    done = call("fleet", "backbone", "--nats", "192.0.2.1", "192.0.2.2", "192.0.2.1")
    assert_one_line(done, "one host is listed twice")


async def connected(port, tls_params):
    """A client, once the broker has started."""
    while True:
        try:
            async with aiomqtt.Client("127.0.0.1", port, tls_params=tls_params):
                return aiomqtt.Client("127.0.0.1", port, tls_params=tls_params)
        except aiomqtt.MqttError:
            await asyncio.sleep(0.02)
