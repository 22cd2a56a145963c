"""Real observers and worlds on a simulated radio with delay, loss, partitions and wrong clocks. Run it on virtual time.

It has no broker, so a minute of a whole floor takes a fraction of a second. Each device has one observer.
"""

import asyncio
import math
import random
import time
from types import SimpleNamespace

import msgspec

from flockmq.features.floor_tracker.observer import FloorObserver
from flockmq_agent.contract.messages import encode
from flockmq_agent.core.config.tables.floor import FloorConfig
from flockmq_agent.core.interfaces.sensor import FloorDetection, FloorScan, Sighting
from flockmq_agent.sensors.floor.poses import PoseHistory
from flockmq_agent.world.floor.geometry import contains
from flockmq_agent.world.reducer import World
from tests.agent.world.world_inputs import SITE, WALL_MS, clock, delivered

FRAME = "hall"
SCAN_S = 0.2


def box(left, bottom, right, top):
    return (left, bottom), (right, bottom), (right, top), (left, top)


HALL = box(-20, -20, 20, 20)


class SimulatedDevice:
    """A device's world and its observer. It stands in for the `LocalDevice` too."""

    site = SITE

    def __init__(self, simulation, name, view, is_camera, floor):
        self.device, self.view, self._is_camera = name, view, is_camera
        self._simulation = simulation
        self.node = SimpleNamespace(incarnation=1)
        self.world = World(SITE, name)
        self.clock_error_ms = 0
        self.rejected = []
        self.sightings = []
        """What the last scan has left for obstacle events."""
        config = msgspec.convert({"frame": FRAME, **floor}, FloorConfig)
        context = SimpleNamespace(
            local_device=self, world=self.world, config=SimpleNamespace(floor=config, sensors=())
        )
        self.observer = FloorObserver(
            context, "", 10_000, PoseHistory(config), lambda _, why: self.rejected.append(why)
        )

    @property
    def floor(self):
        self.world.expire_until(time.monotonic_ns())
        return self.world.floor(FRAME)

    def publish(self, topic, message):
        self._simulation.send(self, topic, encode(message))

    def now_ms(self):
        return WALL_MS + round(self._simulation.now_s * 1_000) + self.clock_error_ms

    def delete(self, topic):
        self._simulation.send(self, topic, b"")

    def scan(self, things):
        """Scan those of the (kind, x, y) that are in view."""
        things = [each for each in things if contains(self.view, *each[1:])]
        scan, sightings = FloorScan(covers=self.view), []
        if self._is_camera:
            detections = (FloorDetection(*each, (0.01, 0.0, 0.01)) for each in things)
            scan = scan._replace(detections=tuple(detections))
        else:
            sightings = [Sighting("", kind, "", 0.0, x, y) for kind, x, y in things]
        self.sightings = self.observer.follow_up(
            self.observer.see(sightings, scan, time.monotonic_ns())
        )


class Simulation:
    """A floor with things on it, the observers of these, and a device `reader` that observes nothing.

    Attributes:
        things: By name: kind, x and y, or a function that gives them for the seconds since the start.
        apart: The devices that are cut off from the others.
        sent: The topic and payload of each message.
    """

    def __init__(self, seed=0, *, delay_s=(0.001, 0.001), loss=0.0, noise_m=0.0):
        self.random = random.Random(seed)
        self.delay_s, self.loss, self._noise_m = delay_s, loss, noise_m
        self.things, self.devices, self.apart, self.sent = {}, {}, set(), []
        self._start_s = time.monotonic()
        self._timers, self._retained = {}, {}
        self.reader = self.add("reader", None)

    @property
    def now_s(self):
        return time.monotonic() - self._start_s

    def add(self, name, view=HALL, *, is_camera=False, phase_s=0.0, **floor):
        """Start a device that scans the polygon `view`, with these settings of `[floor]`."""
        device = self.devices[name] = SimulatedDevice(self, name, view, is_camera, floor)
        self._synchronise()
        if view is not None:
            self._timers[name] = asyncio.get_running_loop().call_later(phase_s, self._scan, device)
        return device

    def kill(self, name):
        self._timers.pop(name).cancel()
        del self.devices[name]

    def heal(self):
        self.apart = set()
        self._synchronise()

    def place_of(self, name):
        """Return the kind, x and y of a thing."""
        thing = self.things[name]
        return thing(self.now_s) if callable(thing) else thing

    def objects_at(self, name, device=None, within_m=0.5):
        """Return the objects that a device has at the place of a thing."""
        kind, *place = self.place_of(name)
        return [
            each
            for each in (device or self.reader).floor.objects.values()
            if each.kind == kind
            and math.dist(each.position_at(time.monotonic_ns()), place) <= within_m
        ]

    def id_of(self, name, device=None):
        """Return the id of a thing, which must be exactly one object."""
        (found,) = self.objects_at(name, device)
        return found.id

    def send(self, sender, topic, payload):
        self.sent.append((topic, payload))
        stamp = clock(round(self.now_s * 1_000) + sender.clock_error_ms, len(self.sent) % 65_536)
        message = delivered(sender.device, stamp, topic, payload, published_ns=time.monotonic_ns())
        if message.retained:
            self._retained[topic] = message
        sender.world.apply(message, time.monotonic_ns())
        for device in self.devices.values():
            is_lost = not message.retained and self.random.random() < self.loss
            if device is not sender and self._reaches(sender.device, device) and not is_lost:
                delay_s = self.random.uniform(*self.delay_s)
                asyncio.get_running_loop().call_later(delay_s, _deliver, message, device)

    def _reaches(self, origin, device):
        return (origin in self.apart) == (device.device in self.apart)

    def _synchronise(self):
        """Give each device the retained values that it can reach, as the mesh does."""
        for message in self._retained.values():
            for device in self.devices.values():
                if self._reaches(message.origin, device):
                    _deliver(message, device)

    def _scan(self, device):
        gauss, noise_m = self.random.gauss, self._noise_m
        places = map(self.place_of, self.things)
        device.scan([(kind, gauss(x, noise_m), gauss(y, noise_m)) for kind, x, y in places])
        timer = asyncio.get_running_loop().call_later(SCAN_S, self._scan, device)
        self._timers[device.device] = timer


def walker(x, y, vx, vy=0.0, kind="person"):
    """Return a thing that moves in a straight line from the start of the simulation."""
    return lambda now_s: (kind, x + vx * now_s, y + vy * now_s)


def _deliver(message, device):
    device.world.apply(message, time.monotonic_ns())
