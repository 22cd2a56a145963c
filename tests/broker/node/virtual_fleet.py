"""Whole nodes on virtual time, with links in memory that a test can cut, and programs that leave wills.

Everything but sockets is real: mesh, store, sessions, wills and their copies.
"""

import asyncio
import time
from collections import defaultdict

from flockmq.testing.network import Network
from flockmq_broker.mqtt.client_packets import Will
from flockmq_broker.node.node import BrokerNode
from flockmq_broker.storage.store.commits import Durability
from flockmq_broker.storage.store.state_store import Store

KEEP_ALIVE_S = 4
SILENT_S = 1.5 * KEEP_ALIVE_S
"""After this time a broker notices that a client is gone."""
REDIAL_S = 0.5


class Program:
    """An MQTT client that publishes its state when it connects, as most do, and leaves a will."""

    def __init__(self, fleet, name, *, retained=True):
        self._fleet, self.name, self._retained = fleet, name, retained
        self.connections = 0
        self.device = ""
        """Where it is connected; empty if it is not."""
        self.will = Will("", b"", 1, retained)

    @property
    def topic(self):
        return f"{self.name}/state"

    @property
    def connected_for_s(self):
        return asyncio.get_running_loop().time() - self._since_s

    def connect(self, device, *, will_on=""):
        """Connect. The device of an earlier connection notices later that it is gone."""
        self.vanish()
        self.connections += 1
        self._since_s = asyncio.get_running_loop().time()
        self.device, self._node = device, self._fleet.nodes[device]
        router, output = self._node.clients._router, _Output(self)
        session, _ = router.open_session(self.name, output, clean=True)
        session.sent_id = self.name
        topic = will_on or (self.topic if self._retained else f"{self.name}/lost")
        self.will = Will(topic, b"lost %d" % self.connections, 1, self._retained)
        output.held = router.wills.register(self.name, self.name, self.will, KEEP_ALIVE_S, output)
        self._output = output
        self.publish(b"online %d" % self.connections)

    def publish(self, value):
        """Publish the program's state."""
        self.state = value
        self._node.publish_nowait(self.topic, value, qos=1, retained=True)

    def say_goodbye(self):
        """Disconnect in order."""
        self.publish(b"stopped")
        self._output.end(lost=False)
        self.device = ""

    def vanish(self):
        """Lose the connection, if there is one. The device notices that later."""
        if self.device:
            self.device = ""
            asyncio.get_running_loop().call_later(SILENT_S, self._output.end, SILENT_S)


class _Output:
    """A program's connection, as its device sees it."""

    def __init__(self, program):
        self._program, self._number = program, program.connections
        self._node = program._node
        self.held = None

    def end(self, silent_s=0.0, *, lost=True):
        """Note that the connection has ended, unless that is known or the device has ended, too."""
        held, self.held = self.held, None
        if held is None or self._node._turn.closed:
            return
        router = self._node.clients._router
        router.release_session(router.sessions[held.session], self)
        if lost:
            router.wills.client_lost(held, silent_s=silent_s)
        else:
            router.wills.discard(held)
        self._node.request_flush()

    def is_seen_since(self, since_s):
        return bool(self._program.device) and self._program.connections == self._number

    def on_taken_over(self):
        self.end()

    def write_packets(self, packets): ...
    def drop(self, reason, code=0): ...
    def set_lagging(self, *, lagging): ...


class VirtualFleet:
    """Devices with links between them."""

    def __init__(self, directory, names, edges, skews_ms=None):
        self._directory, self.edges = directory, edges
        self._skews_ms = skews_ms or {}
        """By device: by how many milliseconds its clock is wrong."""
        self._network = Network()
        self.partitions, self.nodes = self._network.partitions, self._network.nodes
        self.heard = {name: defaultdict(list) for name in names}
        """By device and topic: what its subscribers got."""
        for name in names:
            self.boot(name)
        self._dialling = asyncio.create_task(self._dial())

    def boot(self, name):
        node = self.nodes[name] = BrokerNode(
            name, Store(self._directory / name), durability=Durability.PROCESS, seed=1
        )
        if skew_ms := self._skews_ms.get(name, 0):
            wall_ms, now_ns = time.time_ns() // 1_000_000 + skew_ms, time.monotonic_ns()
            node._mesh.set_wall_clock(wall_ms, now_ns, synchronised=True)
        node.subscribe(lambda batch: self._hear(name, batch))
        broker = node.clients
        broker._router.wills.start(broker._router.sessions)
        node.request_flush()

    def _hear(self, name, batch):
        for message in batch:
            if not message.rebuild and not message.topic.startswith("flock/"):
                self.heard[name][message.topic].append(message.payload)

    def kill(self, name):
        """End a device as a power cut does. Its neighbours notice that it is silent."""
        node = self.nodes[name]
        self._network.remove(name, is_silent=True)
        node._turn.close()
        node.clients._router.wills.close()
        node.clients._will_replicator.close()
        node._commits._store.close()

    async def _dial(self):
        while True:
            self._network.connect(self.edges)
            await asyncio.sleep(REDIAL_S)

    async def close(self):
        self._dialling.cancel()
        for name in list(self.nodes):
            self.kill(name)
