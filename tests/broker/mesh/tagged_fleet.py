"""Three devices in a row, a - r - b, whose bundles have integrity tags. A test can send forged records to them."""

from flockmq_broker.mesh.wire import frame
from flockmq_broker.mesh.wire.bundle import Message, encode_body, encode_header
from flockmq_broker.mesh.wire.control import encode_control
from flockmq_broker.mesh.wire.frame import NO_EXPIRY
from flockmq_broker.mesh.wire.tags import with_tag
from flockmq_broker.security.signing.strength import TagStrength
from sim.network import WALL_MS, Network
from tests.broker.security.identity.fleet import FleetIdentities

CONTROL = "flock/v1/town/status/a"
"""A topic whose messages are valid only on a signed lane."""


class TaggedFleet:
    """A simulated network whose devices have certificates and a fleet key.

    Args:
        directory: For the identities of the devices.
        strength: How bundles are tagged.
    """

    def __init__(self, directory, strength=TagStrength.MAC):
        self.identities = FleetIdentities(directory, now_ms=WALL_MS)
        self.strength = strength
        self.authenticators = {}
        """By device: the authenticator of its present boot."""
        for name in "arb":
            self.identities.join(name)
        self.network = Network(
            "arb", [("a", "r"), ("r", "b")], make_authenticator=self.make_authenticator
        )
        self.network.run(4_000)

    def make_authenticator(self, name, strength=None):
        """Return a new authenticator for a device that boots."""
        self.authenticators[name] = self.identities.seals(name, strength or self.strength)
        return self.authenticators[name]

    def mesh(self, name="b"):
        return self.network.devices[name].mesh

    def counter(self, counter, name="b"):
        return self.mesh(name).statistics().counters.get(counter, 0)

    def violations(self, name="b"):
        """Return the reasons of the protocol violations that a device has reported."""
        return [event.reason for event in self.network.devices[name].violations]

    def received(self, name="b"):
        """Return the (topic, payload) pairs that a device has delivered."""
        return [(topic, payload) for _, _, topic, payload, _ in self.network.devices[name].received]

    def newest_bundle(self, name="r", origin="a", lane=5):
        """Return the newest bundle of a stream in a device's log."""
        log = self.mesh(name)._state.log
        return log.between((origin, lane), (0, 0), (1 << 32, 0))[-1]

    def reconnect_until_hello(self):
        """Restore the link between r and b, until b has received the hello of r and nothing else."""
        self.network.cut.clear()
        self.network.connect(("b", "r"))
        link = self.mesh()._state.peers["r"]
        while not link.established:
            self.network.run(0.1)

    def forge(self, stored, payload, authenticator=None, **changes):
        """Return header and body of a bundle that looks like the one after `stored`, but has another payload.

        Args:
            stored: A bundle of the origin.
            payload: The payload of the only message.
            authenticator: Creates the tag; None for a bundle without one.
            changes: Other fields of the header, or `topic`, `retained` and `rank` of the message.
        """
        topic, rank = changes.pop("topic", "t"), changes.pop("rank", 0)
        flags = 2 | changes.pop("retained", False)
        clock, lifetime_ms = stored.header.clock, stored.header.lifetime_ms
        body, compressed = encode_body([Message(clock, flags, lifetime_ms, rank, topic, payload)])
        header = stored.header._replace(
            **{"sequence": stored.header.sequence + 1} | changes,
            body_bytes=len(body),
            compressed=compressed,
            messages=1,
            tag_kind=0,
            tag=b"",
        )
        if authenticator is None:
            return encode_header(header), body
        return with_tag(header, body, authenticator)[1], body

    def send_bundle(self, head, body, remaining_ms=NO_EXPIRY):
        """Send a bundle from r to b."""
        self._send_record(frame.encode_bundle(head, body, remaining_ms, 1))

    def send_control(self, control):
        """Send a control message from r to b."""
        self._send_record(encode_control(control))

    def _send_record(self, record):
        self.mesh("b").receive("r", frame.encode_frame([record]), self.network.now_ns)
        self.network.turn("b")
