"""A dishonest device of the fleet, in its own process, is linked to real devices over TLS.

It has its own key, its certificate and the fleet's shared key (`insider.py`). The tests check what
docs/guide/security.md says about such a device, also what `mac` does not prevent.
"""

import asyncio
import contextlib
import json
import re
import sys
import time
from io import StringIO
from pathlib import Path

import msgspec
import pytest
from rich.console import Console

from flockmq.cli.commands.status.summary import render
from flockmq_agent.core.reports.builder import node_report
from flockmq_agent.core.reports.fields import DeviceReport
from flockmq_agent.models.manifest import encode_manifest
from flockmq_broker.mqtt import packets
from flockmq_broker.node.node import BrokerNode
from flockmq_broker.security.identity.member import Role
from flockmq_broker.security.signing.model_key import ModelKey
from flockmq_broker.security.signing.strength import TagStrength
from flockmq_broker.security.trust import TlsAt
from flockmq_broker.server.links.link import Neighbour
from flockmq_broker.storage.store.state_store import Store
from tests.agent.models.manifests import manifest
from tests.broker.node.fleet import Listener, established
from tests.broker.security.identity.fleet import FleetIdentities
from tests.broker.security.identity.nodes import client_context
from tests.support.waiting import until

BOTH = pytest.mark.parametrize("strength", list(TagStrength))
INSIDER = Path(__file__).with_name("insider.py")

OWN = "flock/v1/town/obstacle/x/car"
OF_B = "flock/v1/town/obstacle/b/car"
STATUS_OF_A = "flock/v1/town/status/a"
STATUS_OF_B = "flock/v1/town/status/b"
COUNT_OF_A = "flock/v1/town/count/a/cars"
COUNT_OF_B = "flock/v1/town/count/b/cars"
MODEL = "flock/v1/town/model/occupancy"


def status(state, by):
    return json.dumps({"state": state, "by": by, "incarnation": 1, "refutation": 0}).encode()


def version(counter):
    """Return an unsigned manifest."""
    now_ms = int(time.time() * 1000)
    changes = {"made_ms": now_ms, "expires_ms": now_ms + 1_000_000}
    return encode_manifest(manifest(name="occupancy", counter=counter, **changes))


class HonestDevice:
    """An honest device, in the process of the test."""

    def __init__(self, scene, name):
        self.scene, self.name = scene, name
        self.tls = scene.fleet.tls(name)
        self.seals = self.tls.trust.seals(scene.strength)
        self.port = 0

    async def start(self):
        store = Store(self.scene.directory / f"{self.name}.state")
        tls = TlsAt(self.tls.trust, "127.0.0.1", self.port, self.seals)
        self.node = BrokerNode(self.name, store, port=0, tls=tls, seed=1)
        self.listener = Listener(self.node)
        await self.node.start()
        self.port = self.node.link_port

    async def restart(self):
        await self.node.stop()
        await self.start()

    @property
    def mesh(self):
        return self.node.statistics().mesh

    def refusals(self, origin):
        """Count the refused messages. At the origin's neighbour, each repair adds its retained values again."""
        return self.mesh.refused_messages.get(origin, 0)

    def bad_frames(self, name):
        return next(peer.bad_frames for peer in self.mesh.peers if peer.name == name)


class Insider:
    """The process of the dishonest device, which runs commands."""

    def __init__(self, port):
        self._port, self._packets = port, 0

    async def open(self):
        self._reader, self._writer = await asyncio.open_connection("127.0.0.1", self._port)
        self._writer.write(packets.encode_connect("commands", 0))
        assert (await self._reader.readexactly(4))[3] == 0

    def close(self):
        self._writer.close()

    async def publish(self, topic, payload):
        self._packets += 1
        self._writer.write(packets.encode_publish(topic, payload, 1, packet_id=self._packets))
        assert (await self._reader.readexactly(4))[2:] == self._packets.to_bytes(2, "big")

    async def run(self, command, arguments):
        """Run a method of `insider.Insider`, and return when it has finished."""
        await self.publish(f"local/command/{command}", json.dumps(arguments).encode())


class Scene:
    """A fleet of honest and dishonest devices."""

    def __init__(self, directory, strength):
        self.directory, self.strength = directory, strength
        self.fleet = FleetIdentities(directory, now_ms=int(time.time() * 1000))
        self._stack = contextlib.AsyncExitStack()

    async def __aenter__(self):
        return self

    async def __aexit__(self, *error):
        await self._stack.aclose()

    async def honest(self, name):
        device = HonestDevice(self, name)
        await device.start()

        async def stop():
            await device.node.stop()

        self._stack.push_async_callback(stop)
        return device

    async def insider(self, name, *neighbours):
        """Start a dishonest device, and return when it has links to all these neighbours."""
        self.fleet.join(name)
        text = (
            f'device = "{name}"\nsite = "town"\n[broker]\nport = 0\n[tls]\nidentity = "{name}"\n'
            f'tags = "{self.strength}"\nhost = "127.0.0.1"\nport = 0\n'
        )
        for other in neighbours:
            text += (
                f'[[neighbour]]\nname = "{other.name}"\nhost = "127.0.0.1"\nport = {other.port}\n'
            )
        config = self.directory / f"{name}.toml"
        config.write_text(text)
        process = await asyncio.create_subprocess_exec(
            sys.executable, "-P", INSIDER, "run", "--config", config,
            stdout=asyncio.subprocess.DEVNULL, stderr=asyncio.subprocess.PIPE,
        )  # fmt: skip

        self._stack.push_async_callback(process.wait)
        self._stack.callback(process.terminate)
        output = ""
        while not (
            found := re.search(r"serves MQTT on [\d.]+:(\d+), and by TLS on [\d.]+:(\d+)", output)
        ):
            line = (await process.stderr.readline()).decode()
            assert line, f"the device stopped: {output}"
            output += line
        insider = Insider(int(found[1]))
        await insider.open()
        self._stack.callback(insider.close)
        for other in neighbours:
            await until(lambda other=other: name in established(other.node), "a link")
        return insider


def status_text(device):
    """Return what `flockmq status` prints for a device."""
    text = StringIO()
    report = msgspec.convert(node_report(device.node.statistics(), 1.0), DeviceReport)
    render(report, Console(file=text, width=500))
    return text.getvalue()


def link(one, other):
    one.node.dial(Neighbour(other.name, "127.0.0.1", other.port))


# A dishonest origin.


@pytest.mark.long
@pytest.mark.parametrize(
    "strength", [TagStrength.MAC, pytest.param(TagStrength.SIGNED, marks=pytest.mark.slow)]
)
@pytest.mark.event_loop("uvloop")
async def test_messages_in_the_name_of_another_device_are_refused(tmp_path, strength):
    """The links are x - b - c, and x is dishonest."""

    async with Scene(tmp_path, strength) as scene:
        b, c = await scene.honest("b"), await scene.honest("c")
        link(b, c)
        x = await scene.insider("x", b)
        await b.node.publish(COUNT_OF_B, b"5")
        await b.node.publish(STATUS_OF_B, status("up", "b"))
        messages = [(OWN, "1"), (OF_B, "2"), (COUNT_OF_B, "9"), (COUNT_OF_B, ""), (OWN, "3")]
        await x.run("publish", messages)
        await x.run("publish", [(STATUS_OF_B, status("up", "x").decode()), (OWN, "4")])
        for device in (b, c):
            await until(lambda d=device: len(d.listener.payloads(OWN)) == 3, "the allowed messages")
            assert device.listener.payloads(OWN) == [b"1", b"3", b"4"]
            assert device.listener.payloads(OF_B) == []
            await until(lambda d=device: d.refusals("x") >= 4, "the refused messages")
            assert device.node.retained_value(COUNT_OF_B) == b"5"
            assert device.node.retained_value(STATUS_OF_B) == status("up", "b")
            line = f"x ({device.refusals('x')}), most recently: flock/v1/town/"
            assert f"may not write to the topic\n   {line}" in status_text(device)
        assert c.refusals("x") == 4
        await x.run("publish", [(STATUS_OF_B, status("lost", "x").decode())])
        for device in (b, c):
            await until(
                lambda d=device: d.node.retained_value(STATUS_OF_B) == status("lost", "x"),
                "the loss of b, which x may report",
            )
        assert c.bad_frames("b") == b.bad_frames("c") == 0, "the forwarding neighbour is not blamed"
        assert b.bad_frames("x") == (4 if strength is TagStrength.SIGNED else 1)
        assert not b.mesh.counters.get("gaps")


@pytest.mark.long
@pytest.mark.event_loop("uvloop")
async def test_only_operators_can_publish_model_versions(tmp_path):
    """The links are x - b - c. The operator publishes through b, and x through c, its own plain port, and the mesh."""

    async with Scene(tmp_path, TagStrength.MAC) as scene:
        scene.fleet.join("desk", Role.OPERATOR)
        key = ModelKey(scene.fleet.directory / "desk", int(time.time() * 1000))
        signed = key.sign(version(2))
        b, c = await scene.honest("b"), await scene.honest("c")
        link(b, c)
        x = await scene.insider("x", b)
        for who, device, payload in (("desk", b, signed), ("x", c, version(3))):
            tls = client_context(scene.fleet, who)
            reader, writer = await asyncio.open_connection("127.0.0.1", device.port, ssl=tls)
            writer.write(packets.encode_connect(f"client-{who}", 0))
            assert (await reader.readexactly(4))[3] == 0
            writer.write(packets.encode_publish(MODEL, payload, 1, packet_id=1))
            assert await reader.readexactly(4) == b"\x40\x02\x00\x01"
            writer.close()
        await until(lambda: c.node.retained_value(MODEL) == signed, "the operator's version")
        assert c.node.statistics().broker.counters.last_forbidden == f"{MODEL} by device x"
        await x.publish(MODEL, version(4))
        altered = signed.replace(b'"', b"'", 1)
        await x.run("publish", [(MODEL, version(5).decode(), 5), (MODEL, altered.decode(), 6)])
        await x.publish("after", b"all messages")
        for device in (b, c):
            await until(lambda d=device: d.listener.payloads("after"), "the last message")
            await until(lambda d=device: d.refusals("x") >= 2, "the refused versions")
            assert [m.payload for m in device.listener.received if m.topic == MODEL] == [signed]
            assert device.node.retained_value(MODEL) == signed
        assert c.refusals("x") == 2


# A dishonest relay.


@contextlib.asynccontextmanager
async def relayed(directory, strength):
    """Start a - r - b; r is dishonest."""
    async with Scene(directory, strength) as scene:
        a, b = await scene.honest("a"), await scene.honest("b")
        yield a, b, await scene.insider("r", a, b)


@pytest.mark.long
@BOTH
@pytest.mark.event_loop("uvloop")
async def test_relay_that_alters_messages_is_disconnected_and_none_is_lost(tmp_path, strength):
    async with relayed(tmp_path, strength) as (a, b, r):
        await r.run("alter", "true")
        payloads = [b"true %d" % number for number in range(10)]
        for payload in payloads:
            await a.node.publish("t", payload, qos=1)
        await until(lambda: b.node.statistics().closed_links.get("r"), "the link to end")
        assert "its body does not match its tag" in b.node.statistics().closed_links["r"]
        assert "link to r closed: too many bad frames" in status_text(b)
        assert b.listener.payloads("t") == []
        link(b, a)
        await until(lambda: len(b.listener.payloads("t")) == 10, "all messages, from their origin")
        assert b.listener.payloads("t") == payloads


@pytest.mark.long
@BOTH
@pytest.mark.event_loop("uvloop")
async def test_forged_messages_are_accepted_only_under_mac_and_without_authority(
    tmp_path, strength
):
    """Under `mac` a relay can forge messages outside `control`; under `signed` it can forge none."""

    async with relayed(tmp_path, strength) as (a, b, r):
        await a.node.publish(STATUS_OF_A, status("up", "a"))
        await until(lambda: b.node.retained_value(STATUS_OF_A), "the true status")
        await a.node.publish("t", b"true", qos=1)
        await until(lambda: b.listener.payloads("t"), "the true message")

        def forged(topic, payload, priority, origin="a", *, retained=False):
            return {
                "topic": topic, "payload": payload, "priority": priority, "origin": origin,
                "retained": retained, "to": "b",
            }  # fmt: skip

        false = status("down", "a").decode()
        await r.run("forge_bundle", forged(STATUS_OF_A, false, 0, retained=True))
        await until(lambda: b.bad_frames("r") == 1, "the refusal of a signature by r")
        await r.run("forge_bundle", forged(STATUS_OF_A, false, 2, retained=True))
        await until(lambda: b.bad_frames("r") == 2, "the refusal of a status in another lane")
        await r.run("forge_bundle", forged("t", "false", 2))
        await r.run("forge_bundle", forged("new", "origin", 2, "nobody"))
        await r.run(
            "forge_retained", {"topic": COUNT_OF_A, "payload": "9", "origin": "a", "to": "b"}
        )
        await r.run(
            "forge_retained", {"topic": COUNT_OF_A, "payload": "9", "origin": "r", "to": "b"}
        )
        await r.run("publish", [("t", "own")])
        await until(lambda: b"own" in b.listener.payloads("t"), "the message of r itself")
        assert b.node.retained_value(STATUS_OF_A) == status("up", "a")
        if strength is TagStrength.SIGNED:
            assert b.listener.payloads("t") == [b"true", b"own"]
            assert b.listener.payloads("new") == []
            assert b.node.retained_value(COUNT_OF_A) is None
            assert b.bad_frames("r") == 4
            await a.node.publish("t", b"still true", qos=1)
            await until(lambda: b"still true" in b.listener.payloads("t"), "the next message")
        else:  # documents what `mac` does not prevent
            assert b.listener.payloads("t") == [b"true", b"false", b"own"]
            assert b.listener.payloads("new") == [b"origin"]
            assert b.node.retained_value(COUNT_OF_A) == b"9"
            assert b.mesh.refused_messages == {"r": 1}
            for payload in (b"lost, since the forged one has its place", b"later"):
                await a.node.publish("t", payload, qos=1)
            await until(lambda: b"later" in b.listener.payloads("t"), "the next message")
            assert b.listener.payloads("t") == [b"true", b"false", b"own", b"later"]


@pytest.mark.slow
@pytest.mark.long_cases
@BOTH
@pytest.mark.event_loop("uvloop")
async def test_repeated_bundles_are_duplicates_also_after_a_restart(tmp_path, strength):
    async with relayed(tmp_path, strength) as (a, b, r):
        for payload in (b"1", b"2"):
            await a.node.publish("fresh", payload)
            await a.node.publish("t", payload, qos=1)
            await a.node.publish(COUNT_OF_A, payload)
            await a.node.publish(STATUS_OF_A, status("up" if payload == b"2" else "down", "a"))
            await until(lambda p=payload: p in b.listener.payloads("t"), "the message")
        await until(lambda: b.listener.payloads("fresh") == [b"1", b"2"], "the fresh messages")
        up = status("up", "a")
        await until(lambda: b.node.retained_value(STATUS_OF_A) == up, "the last message")
        before = b.mesh.counters.get("duplicates", 0)
        await r.run("repeat", {"to": "b", "times": 3})
        await until(
            lambda: b.mesh.counters.get("duplicates", 0) >= before + 3 * 8, "the duplicates"
        )
        assert b.listener.payloads("t") == b.listener.payloads("fresh") == [b"1", b"2"]
        await b.restart()
        await until(lambda: "r" in established(b.node), "the new link")
        await r.run("repeat", {"to": "b", "times": 3})
        await a.node.publish("t", b"3", qos=1)
        await until(lambda: b.listener.payloads("t", rebuild=False), "the new message")
        assert b.listener.payloads("t", rebuild=False) == [b"3"]
        assert b.node.retained_value(COUNT_OF_A) == b"2"
        assert b.node.retained_value(STATUS_OF_A) == status("up", "a")
