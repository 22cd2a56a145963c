"""Devices with identities on loopback, of which one commands and another has the motor."""

import asyncio
import contextlib
import itertools
import time

import flockmq
from tests.broker.node.command_topics import TOPIC, listening
from tests.broker.security.identity.fleet import FleetIdentities
from tests.broker.server.clients.harness import client


class Site:
    """Starts devices, and stops them with its stack."""

    def __init__(self, folder):
        self.identities = FleetIdentities(folder, now_ms=time.time_ns() // 10**6)
        self.folder, self.stack = folder, contextlib.AsyncExitStack()
        for name in ("camera", "relay", "robot", "old"):
            self.identities.join(name)

    def settings(self, name, relay_port=0, **tls):
        tls = {"identity": str(self.folder / name), "host": "127.0.0.1", "port": 0} | tls
        dials = [{"name": "relay", "host": "127.0.0.1", "port": relay_port}] * bool(relay_port)
        return {
            "device": name,
            "state": str(self.folder / f"{name}.state"),
            "broker": {"port": 0},
            "tls": tls,
            "neighbour": dials,
        }

    async def start(self, name, relay_port=0, **tls):
        return await self.stack.enter_async_context(
            flockmq.Device(self.settings(name, relay_port, **tls))
        )

    async def start_leaf(self, name, *wired):
        dials = [
            {"name": each.node.device, "host": "127.0.0.1", "port": each.node.link_port}
            for each in wired
        ]
        settings = self.settings(name) | {"neighbour": dials, "topology": {"wireless": True}}
        return await self.stack.enter_async_context(flockmq.Device(settings))

    def command(self, device):
        """Publish rising numbers as commands."""

        async def drive():
            for number in itertools.count():
                if not device.node.has_stopped:
                    device.node.leased_topics.publish(TOPIC, b"%d" % number, 60_000, b"-1")
                await asyncio.sleep(0.05)

        self.stack.callback(asyncio.create_task(drive()).cancel)

    async def motor(self, device, topic=TOPIC):
        """Subscribe a client, and return a list that collects the numbers that its device delivers."""
        got = []
        device.node.subscribe(
            lambda batch: got.extend(int(each.payload) for each in batch), prefixes=(topic,)
        )
        await (await self.stack.enter_async_context(client(listening(device), topic))).subscribe(
            topic
        )
        return got


def why_not(device, origin="camera"):
    """Return why a device gets no datagrams from an origin; empty if it does."""
    datagrams = device.report().get("datagrams", {})  # a report leaves out what is empty
    return datagrams.get("origins", {}).get(origin, "not wanted")
