"""Helpers for tests of unicast: networks with known routes, and a single mesh that receives handmade records."""

from random import Random

from flockmq_broker.mesh.state_machine import Mesh
from flockmq_broker.mesh.wire import frame
from flockmq_broker.mesh.wire.bundle import Header, Message, encode_body, encode_header
from flockmq_broker.mesh.wire.control import Hello, decode_control, encode_control
from flockmq_broker.mesh.wire.releases import RELEASE
from sim.network import Network


def network_with_routes(names, edges, **options):
    """Return a network in which all devices have published, so that all routes are known."""
    network = Network(names, edges, **options)
    network.run(2_000)
    publish_from_all(network)
    return network


def publish_from_all(network, ms=200):
    """Publish a message from each running device, as heartbeats do, and let time pass."""
    for name, device in network.devices.items():
        if device.mesh:
            network.publish(name, f"here/{name}", b"", priority=3)
    network.run(ms)


def send_unicast(network, source, to, payload, *, deadline_ms=10_000, **options):
    return network.publish(source, "t", payload, qos=1, lifetime_ms=deadline_ms, to=to, **options)


def received(network, name):
    return [payload for _, _, topic, payload, _ in network.devices[name].received if topic == "t"]


def counter(network, name, what):
    return network.devices[name].mesh.statistics().counters.get(what, 0)


def failures(network, name):
    """Return why messages of a device were not delivered."""
    return [event.reason for event in network.devices[name].undelivered]


def in_flight(network, name):
    """Return how many unicast bundles of a device are unacknowledged."""
    return network.devices[name].mesh.statistics().flights


def new_mesh():
    return Mesh("a", Random(0), now_ns=0, wall_ms=1_700_000_000_000)


def mesh_linked_to(*peers):
    """Return the mesh of device a, with established links to these neighbours."""
    mesh = new_mesh()
    for peer in peers:
        mesh.link_up(peer, 0)
        hello = Hello(frame.PROTOCOL, peer, 1, 0, 1, heard=True, release=RELEASE)
        mesh.receive(peer, frame.encode_frame([encode_control(hello)]), 0)
        mesh.frames_to_send(peer, 1 << 20, 0)
    return mesh


def unicast_record(
    origin, to, number, payload=b"x", *, retained=False, lifetime_ms=1_000, hops=0, flags=2
):
    body, compressed = encode_body([Message(7, flags | retained, lifetime_ms, 0, "t", payload)])
    header = Header(
        origin, 5, 1, number, 1, 7, lifetime_ms, len(body), to=to, compressed=compressed
    )
    remaining = lifetime_ms or frame.NO_EXPIRY
    return frame.encode_bundle(encode_header(header), body, remaining, hops, frame.UNICAST)


def with_damaged_body(record):
    """Return the record with an intact header and a body that does not decode."""
    return b"\xc1".join(record.rsplit(b"\x91", 1))


def receive_records(mesh, peer, *records, now_ns=0):
    mesh.receive(peer, frame.encode_frame(list(records)), now_ns)


def answers(mesh, peer, now_ns=0):
    """Return the ACK and NO_ROUTE messages that a mesh sends to a neighbour."""
    return [
        decode_control(kind, body)
        for data in mesh.frames_to_send(peer, 1 << 22, now_ns)
        for kind, body in frame.decode_frame(data)
        if kind in (frame.ACK, frame.NO_ROUTE)
    ]


def events(mesh, kind):
    found = []
    while mesh.events:
        event = mesh.events.popleft()
        if isinstance(event, kind):
            found.append(event)
    return found
