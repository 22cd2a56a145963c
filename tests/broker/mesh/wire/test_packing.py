"""Packed bundles: the same bytes arrive, only small messages of devices are packed, and only for those that unpack."""

from hashlib import sha256
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flockmq_broker.mesh.limits import PACKED_BODY_BYTES_MAX
from flockmq_broker.mesh.tables.log import EncodedBundle
from flockmq_broker.mesh.wire import frame
from flockmq_broker.mesh.wire.bundle import Header, Message, encode_body, encode_header, is_packable
from flockmq_broker.mesh.wire.frame import InvalidFrameError
from flockmq_broker.mesh.wire.packing import pack, unpack
from sim.graphs import names, random_graph
from sim.network import Network

TOPIC = "flock/v1/town/obstacle/j-1-1/car-%d"
PAYLOAD = (
    b'{"kind":"car","state":"present","approach":"n","distance_m":12.5,"version":7,'
    b'"at_ms":1767225600000,"ttl_ms":60000}'
)
URGENT = {"qos": 1, "priority": 1, "lifetime_ms": 60_000}


def bundle(count, tag=b"", to="", topic=TOPIC):
    """Return header and body of a bundle with some obstacles."""
    messages = [Message(1 + n, 2, 60_000, 0, topic % n, PAYLOAD) for n in range(count)]
    body, compressed = encode_body(messages)
    tag = tag.replace(b"digest", sha256(body).digest())
    fields = ("j-1-1", 3, 7, 12, count, count, 60_000, len(body))
    header = Header(*fields, tag_kind=bool(tag), tag=tag, to=to, compressed=compressed)
    return header, encode_header(header), body


@pytest.mark.parametrize("tag", [b"", b"key digest and a code", b"signer digest", b"no such thing"])
@pytest.mark.parametrize("to", ["", "j-2-2"])
@pytest.mark.parametrize("count", [1, 3])
def test_receiver_gets_the_same_bytes(tag, to, count):
    header, head, body = bundle(count, tag, to)
    packed = EncodedBundle(header, head, body, None, 0).packed()
    assert len(b"".join(packed)) < 0.7 * len(head + body)
    kind = frame.UNICAST if to else frame.BUNDLE
    plain = frame.encode_bundle(head, body, 9, 2, kind)
    record = frame.encode_bundle(*packed, 9, 2, frame.PACKED)
    assert unpack(record[frame.RECORD_BYTES :]) == (kind, plain[frame.RECORD_BYTES :])


def test_long_bundles_and_those_of_programs_are_not_packed():
    assert EncodedBundle(*bundle(40), None, 0).packed() is None
    assert not is_packable(bundle(2, topic="home/lamp/%d")[2])


def packed_record():
    return frame.encode_bundle(*pack(*bundle(2)[1:]), 9, 2, frame.PACKED)[frame.RECORD_BYTES :]


@given(st.integers(0, 10_000), st.binary(max_size=3))
def test_damaged_record_is_a_bad_frame(at, damage):
    """If the damage is not noticed here, the bundle's tag shows it."""
    record = packed_record()
    at %= len(record)
    try:
        kind, data = unpack(record[:at] + damage + record[at + len(damage) :])
        frame.decode_bundle(data, kind)
    except InvalidFrameError:
        pass


def test_long_body_is_refused_before_it_is_unpacked():
    record = packed_record()
    at = frame.BUNDLE_FIELDS.size + 28
    length = (PACKED_BODY_BYTES_MAX + 1).to_bytes(4, "big")
    with pytest.raises(InvalidFrameError, match="2049 bytes"):
        unpack(record[:at] + length + record[at + 4 :])


class RecordingNetwork(Network):
    """A network that notes the kinds of records that were sent."""

    def __init__(self, *args, **options):
        self.kinds = set()
        super().__init__(*args, **options)

    def _receive(self, path, data):
        records = frame.decode_frame(data)
        self.kinds.update(kind for kind, _ in records)
        timed = (body for kind, body in records if kind == frame.TIMED)
        self.kinds.update(frame.decode_timed(body)[0] for body in timed)
        super()._receive(path, data)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("loss", [0.0, 0.1])
def test_packed_bundles_reach_every_device(seed, loss):
    random, devices = Random(seed), names(8)
    network = RecordingNetwork(devices, random_graph(devices, 4, random), seed)
    network.run(2_000)
    network.loss = loss
    payloads = [b"%d %s" % (number, PAYLOAD) for number in range(30)]
    for number, payload in enumerate(payloads):
        network.publish(random.choice(devices), TOPIC % number, payload, **URGENT)
        network.run(20)
    network.loss = 0.0
    network.run(4_000)
    for name in devices:
        assert sorted(network.payloads(name)) == sorted(payloads)
    assert frame.PACKED in network.kinds


def test_requested_bundles_are_not_packed():
    """A device that comes back requests thousands."""
    network = RecordingNetwork("ab", [("a", "b")], latency_ms=(1, 1))
    network.run(2_000)
    network.partition([("a", "b")])
    network.publish("a", TOPIC % 1, PAYLOAD, **URGENT)
    network.heal()
    network.run(1_000)
    assert network.payloads("b") == [PAYLOAD]
    assert network.kinds >= {frame.BUNDLE_REQUEST, frame.BUNDLE}
    assert frame.PACKED not in network.kinds
