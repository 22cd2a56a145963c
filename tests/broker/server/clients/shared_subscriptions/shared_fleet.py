"""A simulated fleet whose brokers share out the messages of one group, on virtual time."""

import asyncio
from collections import defaultdict
from functools import partial
from random import Random
from types import SimpleNamespace

from flockmq_broker.base.errors import Refused
from flockmq_broker.mesh.limits import MESSAGE_BYTES_MAX
from flockmq_broker.mqtt.packets import PUBACK, PUBLISH, PacketParser
from flockmq_broker.server.clients.routing import persistence, subscriptions
from flockmq_broker.server.clients.routing import router as router_module
from flockmq_broker.server.clients.routing.router import Router
from flockmq_broker.server.clients.shared_subscriptions import registry as shared_subscriptions
from flockmq_broker.server.clients.shared_subscriptions import subscription as shared_subscription
from flockmq_broker.server.ingress import TurnResult
from flockmq_broker.server.limits import Limits
from flockmq_broker.storage.store.tables.sessions import SessionTable
from flockmq_broker.topics.clients_topic import CLIENTS_TOPIC
from tests.support.databases import memory_database

GROUP = "$share/g/jobs/+"


class VirtualLoop(asyncio.SelectorEventLoop):
    """An event loop that skips the time until the next timer."""

    now_s = 1_000.0

    def time(self):
        return self.now_s

    def _run_once(self):
        if not self._ready and self._scheduled:
            self.now_s = max(self.now_s, self._scheduled[0]._when)
        super()._run_once()


class Worker:
    """A client that acknowledges each job after a while."""

    def __init__(self, device, name, *, clean=True, group=GROUP):
        self.device, self.name, self.clean, self.group = device, name, clean, group
        self.fleet = device.fleet
        self.session = None
        self.unacknowledged = {}

    def connect(self):
        """Connect, also while there is a connection, which the new one replaces."""
        router = self.device.router
        session, present = router.open_session(self.name, self, clean=self.clean)
        self.session, self.parser, self.unacknowledged = session, PacketParser(), {}
        if not present:
            subscriptions.subscribe(router, self.session, self.group, 1)
        self.device.request_flush()

    def disconnect(self):
        """Close the connection, whatever is not acknowledged."""
        session, self.session = self.session, None
        for number in self.unacknowledged.values():
            self.fleet.interrupted[number] += 1
        self.device.router.release_session(session, self)
        self.device.request_flush()

    # What the session asks of its connection.

    def write_packets(self, packets):
        self.parser.feed(b"".join(packets))
        for kind, _, body in self.parser.packets():
            if kind != PUBLISH:
                continue
            start = 2 + int.from_bytes(body[:2], "big")
            packet_id, number = (
                int.from_bytes(body[start : start + 2], "big"),
                int(body[start + 2 :]),
            )
            fleet = self.fleet
            fleet.processed[number].append((fleet.loop.time(), self.name))
            fleet.finished.pop(number, None)
            self.unacknowledged[packet_id] = number
            duration_s = fleet.random.random() * fleet.work_s
            fleet.loop.call_later(duration_s, self.acknowledge, self.session, packet_id)

    def acknowledge(self, session, packet_id):
        if session is self.session and packet_id in self.unacknowledged:
            self.fleet.finished[self.unacknowledged.pop(packet_id)] = self.fleet.loop.time()
            session.on_acknowledgement(PUBACK, packet_id)
            self.device.request_flush()

    def set_lagging(self, *, lagging):
        pass

    def on_taken_over(self):
        self.disconnect()


START_MS = 60 * 365 * 86_400_000
"""The time at the start, since 1970."""


class Device:
    """A broker, with the interface of its node."""

    def __init__(self, fleet, name):
        self.fleet, self.name = fleet, name
        self.workers = []
        self.seen = defaultdict(int)  # how many messages of each origin it has
        self.clock_last = 0
        self.skew_ms = 0  # by how much its clock is wrong
        self.refuses = False
        self.database = memory_database(isolation_level=None)
        self.database.executescript(SessionTable.SCHEMA)
        self.start()

    def start(self):
        self.up, self.flushing = True, False
        self.router = Router(self, self.name, self.fleet.limits)
        persistence.restore(self.router, SessionTable().load(self.database))
        self.router.shared_subscriptions.start()
        self.fleet.links_changed()

    def crash(self):
        """Stop at once, with all clients, and keep what is stored."""
        self.fleet.interrupt()
        for worker in self.workers:
            worker.session = None
        self.up = False
        self.router.shared_subscriptions.close()
        self.fleet.links_changed()

    @property
    def group(self):
        return next(iter(self.router.shared_subscriptions._groups.values()), None)

    def client_publish(self, topic, payload, qos, *, retained, properties=b"", **_):
        if self.refuses or len(payload) > MESSAGE_BYTES_MAX:
            raise Refused
        self.fleet.publish(self, topic, payload, qos)
        return 0

    def clock(self):
        now_ms = START_MS + int(self.fleet.loop.time() * 1000) + self.skew_ms
        self.clock_last = max(self.clock_last + 1, now_ms << 16)
        return self.clock_last

    def has_neighbours(self):
        return any(self.fleet.connected(self, other) for other in self.fleet.devices)

    def review_interest(self): ...

    def request_flush(self):
        if not self.flushing:
            self.flushing = True
            self.fleet.loop.call_soon(self.flush, self.router)

    def flush(self, router):
        if router is not self.router or not self.up:
            return
        self.flushing = False
        router.writes.prepare()
        changes = router.journal.take(partial(persistence.describe_all, router))
        if changes is not None:
            SessionTable().write(self.database, changes)
        router.writes.flush(TurnResult())

    def receive(self, message):
        """Deliver a message that is the next one of its origin."""
        origin, number, clock, topic, payload, qos = message
        if qos:
            if not self.up or number != self.seen[origin]:
                return
            self.seen[origin] += 1
        (skew_ms,) = (device.skew_ms for device in self.fleet.devices if device.name == origin)
        late = (clock >> 16) - skew_ms - START_MS < (self.fleet.loop.time() - 0.2) * 1000
        self.router.route(topic, payload, qos, source=(origin, clock, late))
        self.request_flush()


class SharedSubscriptionFleet:
    """Devices that are connected to those of the same part."""

    def __init__(self, seed, count=4, *, work_s=2.0, limits=None):
        self.loop = asyncio.get_running_loop()
        self.random = Random(seed)
        self.work_s, self.limits = work_s, limits or Limits()
        self.logs = defaultdict(list)  # the messages of each origin at QoS 1
        self.processed = defaultdict(list)  # by job: when, and by which worker
        self.finished = {}  # by job: when it was last acknowledged
        self.interrupted = defaultdict(int)  # by job: failures that explain a repetition
        self.parts = defaultdict(int)
        self.links = set()
        self.devices = []
        self.published = self.sent = 0
        for number in range(count):
            self.devices.append(Device(self, f"d{number}"))
        self.links_changed()
        self.loop.call_later(1.0, self.repair)

    def connected(self, one, other):
        return (
            one is not other
            and one.up
            and other.up
            and self.parts[one.name] == self.parts[other.name]
        )

    def split(self, *parts):
        """Let each device reach only those with the same number."""
        self.interrupt(max(len(set(parts)), len(set(self.parts.values()))) - 1)
        self.parts = dict(zip((device.name for device in self.devices), parts, strict=True))
        self.links_changed()

    def interrupt(self, times=1):
        """Note that jobs may be repeated which are not finished, or so lately that not all devices know."""
        reported_s = self.loop.time() - 3.0
        for number in range(self.published):
            if self.finished.get(number, reported_s) >= reported_s:
                self.interrupted[number] += times

    def links_changed(self):
        links = {(a, b) for a in self.devices for b in self.devices if self.connected(a, b)}
        new, lost, self.links = links - self.links, self.links - links, links
        for changed, up in ((lost, False), (new, True)):
            for device in self.devices:
                if device.up and any(device is one for one, _ in changed):
                    device.router.shared_subscriptions.on_link(up=up)

    def publish(self, device, topic, payload, qos):
        subscriptions = device.router.shared_subscriptions
        if qos and subscriptions.has_new_division and topic != CLIENTS_TOPIC:
            subscriptions.announce_division()
        log = self.logs[device.name]
        message = (device.name, len(log), device.clock(), topic, payload, qos)
        if qos:
            log.append(message)
        device.receive(message)
        for other in self.devices:
            if self.connected(device, other):
                # QoS 0 may overtake. Each pair of devices has its own delay.
                delay_s = 0.002 + int(device.name[1:] + other.name[1:]) * 7 % 30 / 1000
                self.sent += 1
                delay_s += self.sent * 1e-9  # those of one moment stay in order
                self.loop.call_later(
                    delay_s / (1 if qos else 2), self._deliver, device, other, message
                )

    def _deliver(self, device, other, message):
        if not self.connected(device, other):
            return
        if message[-1]:
            self._bring(other, device.name, message[1] + 1)
        else:
            other.receive(message)

    def repair(self):
        """Bring what a device has missed, in no common order of the origins."""
        for one, other in sorted(self.links, key=lambda pair: (pair[0].name, pair[1].name)):
            origins = [name for name, count in one.seen.items() if count > other.seen[name]]
            for origin in self.random.sample(origins, len(origins)):
                self.loop.call_later(self.random.random(), self._repair, one, other, origin)
        self.loop.call_later(1.0, self.repair)

    def _repair(self, one, other, origin):
        if self.connected(one, other):
            self._bring(other, origin, one.seen[origin])

    def _bring(self, device, origin, count):
        for message in self.logs[origin][device.seen[origin] : count]:
            device.receive(message)

    def job(self, size_bytes=0, device=None):
        """Publish a job, on any device if none is given."""
        device = device or self.random.choice([device for device in self.devices if device.up])
        self.publish(device, "jobs/a", b"%*d" % (size_bytes, self.published), 1)
        self.published += 1

    def local_job(self, device, qos=1):
        """Publish a job on a topic that the mesh does not spread."""
        source = device.name, device.clock(), False
        device.router.route("local/a", b"%d" % self.published, qos, source=source)
        device.request_flush()
        self.published += 1

    def worker(self, device, **options):
        """Connect a new worker."""
        worker = Worker(device, f"{device.name}-{len(device.workers)}", **options)
        device.workers.append(worker)
        worker.connect()
        return worker

    def workers(self):
        """Return the connected workers."""
        return [each for device in self.devices for each in device.workers if each.session]

    @property
    def lost(self):
        return [number for number in range(self.published) if number not in self.processed]

    @property
    def repeated(self):
        return {number: done for number, done in self.processed.items() if len(done) > 1}

    @property
    def unexplained(self):
        """Jobs that were repeated more often than failures explain."""
        return {
            number: done
            for number, done in self.processed.items()
            if len(done) > 1 + self.interrupted[number]
        }

    @property
    def held(self):
        return sum(
            len(d.group.messages.by_id) for d in self.devices if d.up and d.group is not None
        )


def simulate(monkeypatch, story, *args, **options):
    """Run a story with a fleet on virtual time."""

    async def run():
        fleet = SharedSubscriptionFleet(*args, **options)
        try:
            await story(fleet)
        finally:
            for device in fleet.devices:
                device.database.close()

    loop = VirtualLoop()
    clock = SimpleNamespace(monotonic=loop.time)
    monkeypatch.setattr(shared_subscription, "time", clock)
    monkeypatch.setattr(shared_subscriptions, "time", clock)
    monkeypatch.setattr(router_module, "TURN_SLICE_S", 1e9)
    try:
        loop.run_until_complete(run())
    finally:
        loop.close()
