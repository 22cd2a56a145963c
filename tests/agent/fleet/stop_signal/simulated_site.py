"""Robots and a camera as processes of the simulator, which can be frozen, cut off and switched off at any moment."""

import asyncio
import json
from contextlib import ExitStack
from functools import cache
from itertools import permutations

from sim.devices.disk import Disk, folder_for_disks, simulated_disks
from sim.devices.machines import Machine, Process, running
from sim.devices.releases import PRESENT, release
from sim.devices.tcp import PORT, Network
from sim.lives.system import simulated_system
from tests.features.hall.commands.robots import curve_settings

CAMERA = "camera"


def simulate(story, seed, links, releases=None):
    """Run `story(site)` on virtual time. `releases` has the devices that begin with an earlier release."""

    async def run():
        return await story(SimulatedSite(stack, folder, seed, links, releases or {}))

    with ExitStack() as stack:
        folder, loop = stack.enter_context(folder_for_disks()), stack.enter_context(running(seed))
        try:
            return loop.run_until_complete(run())
        finally:
            loop.end_processes()


class SimulatedSite:
    """Every device but CAMERA is a robot, whose motors follow a command on a floor without people."""

    def __init__(self, stack, folder, seed, links, releases):
        self.links, self.names = links, sorted({name for link in links for name in link})
        self.releases = dict.fromkeys(self.names, PRESENT) | releases
        self.machines = {
            name: Machine(name, f"192.0.2.{number}", seed)
            for number, name in enumerate(self.names, 1)
        }
        self.keys = {name: {} for name in self.names}
        self.blind, self.moving = set(), set()
        self.on_move = lambda _: None
        self._stack, self._network, self._running = stack, Network(seed), {}
        self._disks = {name: Disk(folder / name) for name in self.names}
        for disk in self._disks.values():
            disk.folder.mkdir(parents=True)
        self._empty_disks = (Disk(folder / f"replacement-{number}") for number in range(100))
        code = {release(PRESENT), *map(release, releases.values())}
        stack.enter_context(simulated_system(self._network, code, seed))
        stack.enter_context(simulated_disks(self._disks, code))

    async def switch_on(self, name):
        self.machines[name].restore_power()
        process = Process(self.machines[name])
        self._running[name] = process, await process.spawn(self._start(name))

    def switch_off(self, name):
        process, _ = self._running.pop(name)
        process.machine.has_power = False
        process.pause()
        self._network.end_process(process)
        self._disks[name].leave(process.machine.random)
        self.moving.discard(name)

    def empty_disk(self, name):
        self._disks[name] = next(self._empty_disks)
        self._disks[name].folder.mkdir(parents=True)

    def freeze(self, name):
        self._running[name][0].pause()
        self.moving.discard(name)

    def thaw(self, name):
        self._running[name][0].resume()

    def split(self, apart):
        """Cut these devices off from the others, and end any earlier split."""
        self._network.cuts.clear()
        pairs = permutations(self.names, 2)
        self._network.cuts.update((a, b) for a, b in pairs if (a in apart) != (b in apart))

    async def order(self, at, value, device="", by=None):
        """Publish what `swarm stop` or `swarm go` of the release `by` publishes; by default, the device's own."""
        process, here = self._running[at]
        code = release(by or self.releases[at])
        publishing = code.agent("fleet.settings.publishing")

        async def publish():
            access = code.models("publishing.node_access").NodeAccess(
                here.node, None, here._current_values
            )
            change = publishing.SettingChange("flockmq-stop", value, device=device)
            await publishing.publish_setting(access, change)

        await process.spawn(publish())

    async def remove(self, name, at):
        """Publish what `fleet remove` publishes."""
        process, here = self._running[at]
        await process.spawn(here.node.publish("local/flockmq/remove", name.encode()))

    async def confirm_stop(self, name):
        """Report at a robot that its agent and its controller have stopped the motors."""
        process, here = self._running[name]
        for commands in [], ["local/speed"]:
            report = json.dumps({"stopped": True, "commands": commands}).encode()
            await process.spawn(here.node.publish("local/flockmq/motors", report))

    async def problems(self, at):
        """Return the problems of the fleet, as a device lists them."""
        process, here = self._running[at]

        async def read():
            return [f"{each['device']}: {each['what']}" for each in here.report()["problems"]]

        return await process.spawn(read())

    async def _start(self, name):
        linked = [a if b == name else b for a, b in self.links if name in (a, b)]
        config = {
            "device": name,
            "state": str(self._disks[name].folder / "state"),
            "broker": {"host": "localhost", "plain_listen": True},
            "discovery": {"mdns": False},
            "neighbour": [
                {"name": each, "host": self.machines[each].address, "port": PORT} for each in linked
            ],
        }
        if name != CAMERA:
            robot = curve_settings(topic="local/speed", fallback=0)
            robot["floor"] |= {"observers": {"lidar": {}}}
            (swarm := self._disks[name].folder / "swarm").mkdir(exist_ok=True)
            (swarm / "rover.toml").touch()
            config = robot | config | {"swarm": str(swarm)} | self.keys[name]
        device = release(self.releases[name]).device_class()(config)
        store = device.node._commits._store
        store.close = cache(store.close)  # a device that is switched off does not close it
        self._stack.callback(store.close)
        device.node.subscribe(lambda batch: self._drive(name, batch), prefixes=("local/speed",))
        await device.start()
        if name != CAMERA:
            device.lidar = asyncio.create_task(self._scan(name, device))
        return device

    def _drive(self, name, batch):
        for message in batch:
            if message.topic == "local/speed" and json.loads(message.payload):
                self.moving.add(name)
                self.on_move(name)
            elif message.topic == "local/speed":
                self.moving.discard(name)

    async def _scan(self, name, device):
        while True:
            if name not in self.blind:
                await device.node.publish("local/flockmq/scan/lidar", b"[]")
            await asyncio.sleep(0.5)
