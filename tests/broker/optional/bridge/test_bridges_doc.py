"""Tests the examples in bridges.md and hubs.md of docs/features as written."""

import asyncio
import re
import subprocess

import aiomqtt
import pytest

from flockmq.device import Device
from flockmq_agent.core.config.device_config import load
from flockmq_broker.optional.bridge.election import announcements
from flockmq_broker.optional.bridge.outbound.pace import NO_LIMITS, RateLimits
from tests.broker.node.fleet import Listener, established
from tests.broker.optional.bridge.brokers import foreign, needs_mosquitto
from tests.support.paths import ROOT
from tests.support.waiting import DEADLINE_S, until

PAGE = "".join((ROOT / "docs/features" / name).read_text() for name in ("bridges.md", "hubs.md"))
BLOCKS = re.findall(r"^```(\w*)\n(.*?)^```$", PAGE, re.DOTALL | re.MULTILINE)


def toml(words):
    """The device.toml with these words, whose broker is on this machine."""
    (text,) = [text for kind, text in BLOCKS if kind == "toml" and words in text]
    text, hosts = re.subn('^host = ".*"', 'host = "127.0.0.1"', text, flags=re.MULTILINE)
    assert hosts == 1
    return text


@needs_mosquitto
async def test_example_of_a_hub_works(tmp_path):
    (command,) = [text for kind, text in BLOCKS if kind == "sh" and "hub.key" in text]
    subprocess.run(command, shell=True, check=True, cwd=tmp_path)

    async with foreign("mosquitto", tmp_path) as hub:
        text = toml("[[hub]]").replace("[[hub]]", f"[[hub]]\nport = {hub.port}")
        devices = []
        for name in ("lot-1", "lot-2"):
            path = tmp_path / f"{name}.toml"
            own = text.replace('"lot-1"', f'"{name}"')
            path.write_text(own + "\n[broker]\nport = 0\n")
            devices.append(Device(load(path)))
            await devices[-1].start()
        one, other = devices
        await until(lambda: established(one.node) == {"lot-2"}, "a link")
        await until(lambda: established(other.node) == {"lot-1"}, "the link at the other end")
        for device in devices:
            await device.stop()


@pytest.mark.slow
@needs_mosquitto
async def test_example_of_a_bridge_works(tmp_path, monkeypatch):
    monkeypatch.setattr(announcements, "LISTEN_MS", 300)

    async with foreign("mosquitto", tmp_path) as broker:
        path = tmp_path / "device.toml"
        text = toml("machines/#").replace("[[bridge]]", f"[[bridge]]\nport = {broker.port}")
        path.write_text(text + "\n[broker]\nport = 0\n")
        device = Device(load(path))
        received = Listener(device.node)
        await device.start()
        await until(lambda: device.report()["bridges"][0]["state"] == "active", "the bridge")
        async with aiomqtt.Client("127.0.0.1", broker.port, timeout=DEADLINE_S) as machine:
            await machine.subscribe("flock/#")
            await machine.publish("machines/press", b"12", 1)
            await until(
                lambda: received.payloads("machines/press") == [b"12"], "the machine's message"
            )
            async with asyncio.timeout(DEADLINE_S):
                status = await anext(machine.messages)
            assert str(status.topic) == "flock/v1/home/status/lot-1"
            assert b'"up"' in status.payload
        await device.stop()


@pytest.mark.slow
def test_examples_of_prefixes_and_rates_reach_the_bridge(tmp_path):
    def bridge_of(words):
        (tmp_path / "device.toml").write_text(toml(words) + "\n[broker]\nport = 0\n")
        return load(tmp_path / "device.toml").bridge[0].at("home")

    prefixed = bridge_of("remote_prefix")
    assert prefixed.prefixes.to_broker("sales/today") == "shops/north/sales/today"
    assert bridge_of("machines/#").limits == NO_LIMITS
    assert bridge_of("messages_s").limits == RateLimits(bytes_s=62_500, messages_s=90)
