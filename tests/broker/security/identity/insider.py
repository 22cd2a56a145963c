"""`flockmq run` for a dishonest device: it has its own key and certificate, and obeys the commands of a test.

A test publishes JSON on `local/command/NAME` at the device's plain port, where NAME is a method of `Insider`. This
program runs in its own process and imports nothing from the tests.
"""

import json
import sys
import time

from flockmq.cli.start import main
from flockmq_broker.mesh.dispatch.publish_options import Policy
from flockmq_broker.mesh.tables.log import EncodedBundle
from flockmq_broker.mesh.wire import frame
from flockmq_broker.mesh.wire.bundle import Header, Message, encode_body, lane_of
from flockmq_broker.mesh.wire.control import Entries, encode_control
from flockmq_broker.mesh.wire.frame import NO_EXPIRY
from flockmq_broker.mesh.wire.tags import with_tag
from flockmq_broker.node.node import BrokerNode
from flockmq_broker.topics.contract import delivery_policy

COMMAND = "local/command/"


class Insider:
    """The commands; each gets the node, the state of its mesh, and the JSON that the test published."""

    def __init__(self, encode_bundle):
        self.encode_bundle = encode_bundle
        self.sent = {}
        """Bundles that were sent, for `repeat`."""
        self.altered = b""

    def encode_altered(self, head, body, remaining_ms, hops, kind=frame.BUNDLE):
        """Replace `frame.encode_bundle`: record each bundle, and alter it if `alter` was called."""
        if kind == frame.BUNDLE and len(self.sent) < 1_000:
            self.sent[head] = body, remaining_ms
        if self.altered and self.altered in body:
            body = body.replace(self.altered, self.altered.swapcase())
        return self.encode_bundle(head, body, remaining_ms, hops, kind)

    def run(self, node, name, arguments):
        getattr(self, name)(node, node._mesh._state, arguments)

    def publish(self, node, state, messages):
        """Publish (topic, payload, rank) in one turn, also on topics that the node would refuse; rank is optional."""
        for topic, payload, *claimed in messages:
            data = payload.encode()
            qos, retained, _, priority, lifetime_ms, rank = delivery_policy(
                topic, data, 1, retained=False
            )
            node._mesh.publish(
                topic,
                data,
                time.monotonic_ns(),
                Policy(
                    qos=qos,
                    retained=retained,
                    priority=priority,
                    lifetime_ms=lifetime_ms,
                    rank=claimed[0] if claimed else rank,
                ),
            )
        node.request_flush()

    def alter(self, node, state, text):
        """Alter this text in all bundles that are sent from now on."""
        self.altered = text.encode()

    def forge_bundle(self, node, state, message):
        """Send the next bundle of another device's stream, with a tag made with this device's keys."""
        lane = lane_of(message["priority"], reliable=True)
        stream = state.streams.reliable.get((message["origin"], lane))
        incarnation, sequence = stream.position if stream else (2**20, 0)
        clock = mesh_clock(node)
        flags = 2 | message["retained"]
        payload = message["payload"].encode()
        body, compressed = encode_body(
            [Message(clock, flags, 0, message.get("rank", 0), message["topic"], payload)]
        )
        header = Header(
            message["origin"], lane, incarnation, sequence + 1, 1, clock, 0, len(body),
            compressed=compressed,
        )  # fmt: skip
        head = with_tag(header, body, state.authenticator)[1]
        record = self.encode_bundle(head, body, NO_EXPIRY, 1)
        self.send(state, message["to"], record)

    def forge_retained(self, node, state, message):
        """Send a retained value that its origin never published."""
        entry = (
            message["topic"], message["payload"].encode(), 1, 0, mesh_clock(node), message["origin"],
        )  # fmt: skip
        self.send(state, message["to"], encode_control(Entries([entry])))

    def repeat(self, node, state, arguments):
        """Send all recorded bundles again, with the lifetime that they had."""
        for _ in range(arguments["times"]):
            for head, (body, remaining_ms) in self.sent.items():
                record = self.encode_bundle(head, body, remaining_ms, 1)
                self.send(state, arguments["to"], record)

    def send(self, state, to, record):
        peer = state.peers.get(to)
        if peer is not None:
            peer.send_record(record)


def mesh_clock(node):
    return node._mesh.clock(time.monotonic_ns())


def obey_commands():
    """Make nodes of this process run the commands."""
    insider = Insider(frame.encode_bundle)
    frame.encode_bundle = insider.encode_altered
    EncodedBundle.packed = lambda _: None  # packed bodies could not be altered
    create = BrokerNode.__init__

    def create_and_obey(node, *arguments, **options):
        create(node, *arguments, **options)
        publish = node._publisher.client_publish

        def publish_or_run(topic, payload, qos, **others):
            if topic.startswith(COMMAND):
                insider.run(node, topic.removeprefix(COMMAND), json.loads(payload))
            publish(topic, payload, qos, **others)

        node._publisher.client_publish = publish_or_run

    BrokerNode.__init__ = create_and_obey


if __name__ == "__main__":
    obey_commands()
    sys.exit(main())
