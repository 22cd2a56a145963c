"""Encoding of bundles and frames: round trips, damage and arbitrary bytes."""

import struct
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flockmq_broker.mesh import limits
from flockmq_broker.mesh.limits import FRAME_BYTES_MAX, MS
from flockmq_broker.mesh.state_machine import Mesh
from flockmq_broker.mesh.wire import control, frame
from flockmq_broker.mesh.wire.bundle import (
    Header,
    InvalidBundleError,
    Message,
    decode_body,
    decode_header,
    encode_body,
    encode_header,
    lane_of,
    message_of,
)
from flockmq_broker.mesh.wire.control import Digest, Hello, decode_control, encode_control
from flockmq_broker.mesh.wire.fragments import FRAGMENTS_MAX, FragmentAssembler, split_record
from flockmq_broker.mesh.wire.frame import NO_EXPIRY, InvalidFrameError
from flockmq_broker.mesh.wire.releases import RELEASE
from tests.broker.mesh.hostile_neighbour import HostileNeighbour
from tests.broker.mesh.strategies import headers, ids


@pytest.mark.slow
@given(headers())
def test_header_round_trips(header):
    assert decode_header(encode_header(header)) == header


@pytest.mark.slow
@given(headers(), st.data())
def test_truncated_or_extended_header_is_rejected(header, data):
    encoded = encode_header(header)
    cut = data.draw(st.integers(0, len(encoded) - 1))
    with pytest.raises(InvalidBundleError):
        decode_header(encoded[:cut])
    with pytest.raises(InvalidBundleError):
        decode_header(encoded + b"\0")


@pytest.mark.parametrize("seed", range(20))
def test_any_record_of_a_hostile_neighbour_is_decoded_or_rejected(seed):
    neighbour = HostileNeighbour(Random(seed), ["a", "g", "h"])
    for _ in range(300):
        record = neighbour.record()
        kind, body = record[0], record[frame.RECORD_BYTES :]
        try:
            if kind in control._decoders:
                decoded = decode_control(kind, body)
                assert (
                    decode_control(kind, encode_control(decoded)[frame.RECORD_BYTES :]) == decoded
                )
            elif kind in (frame.BUNDLE, frame.UNICAST):
                header, head, sent, _, _ = frame.decode_bundle(body, kind)
                assert encode_header(header) == head
                assert decode_header(head) == header
                messages = decode_body(header, sent) if sent else []
                assert all(0 < each.clock <= header.clock for each in messages)
            elif kind == frame.CREDIT:
                frame.decode_credit(body)
            elif kind == frame.PART:
                FragmentAssembler().add(body)
        except (InvalidFrameError, InvalidBundleError):
            pass


@given(st.binary(max_size=200), st.booleans())
def test_arbitrary_bytes_are_a_frame_or_rejected(data, checked):
    if checked:
        data = frame._HEAD.pack(frame.VERSION, frame.crc32(data)) + data
    try:
        records = frame.decode_frame(data)
    except InvalidFrameError:
        return
    assert frame.encode_frame([frame.encode_record(*record) for record in records]) == data


def bundle_of(messages, *, lane=lane_of(2, reliable=True), clock=1000, lifetime_ms=0, count=None):
    body, compressed = encode_body(messages)
    number = len(messages) if count is None else count
    return Header(
        "a", lane, 1, 1, number, clock, lifetime_ms, len(body), compressed=compressed
    ), body


def message(clock=1, flags=2, lifetime_ms=0, rank=0, topic="t", payload=b"p", properties=b""):
    return message_of(clock, flags, lifetime_ms, rank, topic, payload, properties)


def contents(messages):
    return [(m.clock, m.flags, m.topic, m.payload, m.properties) for m in messages]


MESSAGES = st.builds(
    message,
    topic=st.text("abc/é", min_size=1),
    payload=st.binary(),
    properties=st.just(b"") | st.binary(),
)


@pytest.mark.slow
@given(st.lists(MESSAGES, min_size=1))
def test_body_round_trips(messages):
    header, body = bundle_of(messages)
    assert contents(decode_body(header, body)) == contents(messages)


@pytest.mark.parametrize(
    ("broken", "reason"),
    [
        (bundle_of([message()], count=2), "header states 2"),
        (bundle_of([message(flags=0)]), "QoS"),
        (bundle_of([message(flags=6)]), "QoS"),
        (bundle_of([message(clock=2000)]), "clock"),
        (bundle_of([message(clock=0)]), "int. >= 1"),
        (bundle_of([message(rank=2**63)]), "int. <= "),
        (bundle_of([message(lifetime_ms=5)]), "outlives"),
        (bundle_of([message(topic="")]), "str. of length >= 1"),
        (bundle_of([message(topic="x" * 1025)]), "str. of length <= 1024"),
        (bundle_of([message(properties=bytes(16_385))]), "bytes. of length <= 16384"),
        (bundle_of([message(topic="a/+")]), "filter"),
        (bundle_of([message(topic="a\0b")]), "NUL"),
        ((bundle_of([message()])[0], b"\xc1garbage"), "decode"),
        ((bundle_of([message()])[0], b"\x91\x96\x01\x02\x00\x00\xa1\xff\xc4\x01p"), "decode"),
    ],
)
def test_invalid_body_is_rejected(broken, reason):
    with pytest.raises(InvalidBundleError, match=reason):
        decode_body(*broken)


@given(st.lists(st.binary(max_size=100), max_size=20))
def test_frame_round_trips(bodies):
    records = [frame.encode_record(200 + n % 5, body) for n, body in enumerate(bodies)]
    decoded = frame.decode_frame(frame.encode_frame(records))
    assert [body for _, body in decoded] == bodies


@given(st.binary(min_size=1, max_size=200), st.data())
def test_flipped_bit_is_detected(body, data):
    encoded = bytearray(frame.encode_frame([frame.encode_record(frame.PING, body)]))
    bit = data.draw(st.integers(0, len(encoded) * 8 - 1))
    encoded[bit // 8] ^= 1 << bit % 8
    with pytest.raises(InvalidFrameError):
        frame.decode_frame(bytes(encoded))


@pytest.mark.parametrize(
    ("broken", "reason"),
    [
        (b"", "truncated"),
        (b"\x01\0\0", "truncated"),
        (bytes(FRAME_BYTES_MAX + 1), "over the limit"),
        (b"\x02" + frame.encode_frame([])[1:], "version 2"),
        (frame.encode_frame([struct.pack(">BI", 2, 99) + b"x"]), "longer than its frame"),
        (frame.encode_frame([b"\x02\0"]), "truncated"),
        (frame.encode_frame([frame.encode_record(2, b"")] * 3000), "too many"),
    ],
)
def test_invalid_frame_is_rejected(broken, reason):
    with pytest.raises(InvalidFrameError, match=reason):
        frame.decode_frame(broken)


@given(st.integers(60_000, 500_000), st.integers(0, 2**32 - 1))
def test_large_record_is_reassembled_from_fragments(size, number):
    body = Random(size).randbytes(size)
    fragments = split_record(frame.encode_record(frame.BUNDLE, body), number)
    assembly = FragmentAssembler()
    whole = None
    for fragment in fragments:
        assert whole is None
        ((_, data),) = frame.decode_frame(frame.encode_frame([fragment]))
        whole = assembly.add(data)
    assert whole == (frame.BUNDLE, body)


def test_record_with_missing_fragment_is_not_returned():
    fragments = split_record(frame.encode_record(frame.BUNDLE, bytes(200_000)), 7)
    assembly = FragmentAssembler()
    data = [frame.decode_frame(frame.encode_frame([fragment]))[0][1] for fragment in fragments]
    assert [assembly.add(fragment) for fragment in (data[0], *data[2:])] == [None] * (len(data) - 1)


def test_fragments_may_be_repeated_reordered_or_late():
    number = 2**32 - 1
    body = Random(3).randbytes(200_000)
    first, second = (
        [
            frame.decode_frame(frame.encode_frame([fragment]))[0][1]
            for fragment in split_record(frame.encode_record(frame.BUNDLE, of), n)
        ]
        for of, n in ((body, number), (body[::-1], number + 1))
    )
    assembly = FragmentAssembler()
    shuffled = first[::-1] + first
    whole = [assembly.add(fragment) for fragment in (shuffled[0], *shuffled)]
    assert [w for w in whole if w] == [(frame.BUNDLE, body)]
    mixed = [second[0], first[1], *second[1:], first[0], *second]
    assert [w for w in map(assembly.add, mixed) if w] == [(frame.BUNDLE, body[::-1])]


def test_encoded_frame_is_unchanged():
    header = Header("j-1-1", 3, 7, 1, 1, 0x18BCFE568000001, 60_000, 23, closes=(6, 41))
    body, _ = encode_body([Message(0x18BCFE568000001, 2, 60_000, 0, "a/b", b"x")])
    record = frame.encode_bundle(encode_header(header), body, 59_000, 2)
    assert frame.encode_frame([record]).hex() == GOLDEN


GOLDEN = (
    "01a010e78f04000000550000e67802003701030001000000070000000000000001018bcfe5680000"
    "010000ea6000000017056a2d312d3100000006000000000000002900000000009196cf018bcfe568"
    "00000102cdea6000a3612f62c40178"
)


def mesh_after(*frames):
    """Return a mesh that has received these frames from its neighbour b."""
    mesh = Mesh("a", Random(1), now_ns=0, wall_ms=1_700_000_000_000)
    mesh.link_up("b", 0)
    hello = encode_control(Hello(1, "b", 1, 0, 1, True, release=RELEASE))
    mesh.receive("b", frame.encode_frame([hello]), 0)
    for data in frames:
        mesh.receive("b", data, 0)
    mesh.finish_bundles(0)
    mesh.frames_to_send("b", 1 << 20, 0)
    return mesh


numbers = st.integers(0, 2**64 - 1)


@pytest.mark.slow
@given(
    st.lists(st.tuples(ids, st.integers(0, 12), numbers, numbers, numbers, numbers), max_size=10),
    numbers,
    st.booleans(),
)
def test_false_digest_adds_at_most_one_stream_per_entry(entries, vector_hash, full):
    digest = encode_control(Digest(full, True, False, vector_hash, 0, 0, entries))
    mesh = mesh_after(frame.encode_frame([digest]))
    for step in range(20):
        mesh.handle_timer(step * 500 * MS)
        mesh.take_changes()
        mesh.frames_to_send("b", 1 << 20, step * 500 * MS)
    assert mesh.statistics().streams <= len(entries)


def test_remaining_lifetime_that_contradicts_the_bundle_is_rejected():
    header, body = bundle_of([message()])
    encoded = encode_header(header)
    for remaining_ms, sent in ((5, body), (0, b""), (NO_EXPIRY, body[:-1])):
        with pytest.raises(InvalidFrameError):
            frame.decode_bundle(frame.encode_bundle(encoded, sent, remaining_ms, 0)[5:])


@pytest.mark.parametrize(
    ("record_of", "row", "most"),
    [
        (lambda rows: Digest(True, True, False, 0, 0, 0, rows), ("a", 1, 1, 1, 0, 0), limits.DIGEST_ENTRIES_MAX),
        (control.BundleRequest, ("a", 1, 1, 1, 1, 2), limits.REQUEST_RANGES_MAX),
        (control.IHave, ("a", 1, 1, 1, 1), limits.IHAVE_ENTRIES_MAX),
        (lambda rows: control.GraftPrune(rows[:1], rows[1:]), "a", limits.GRAFT_PRUNE_ORIGINS_MAX),
        (control.CertificateRequest, 1, limits.CERTIFICATES_PER_RECORD_MAX),
        (control.Certificates, (1, b""), limits.CERTIFICATES_PER_RECORD_MAX),
        (control.Proofs, ("t", b"", b""), limits.RANGES_MAX),
        (lambda rows: control.Ranges(0, rows, [(0, 0, [])]), (0, 0, b""), limits.RANGES_MAX - 1),
        (lambda rows: control.Ranges(0, [], [(0, 0, []), (0, 0, rows)]), (1, 0, 1, "a"), limits.RANGE_LIST_MAX),
        (lambda rows: control.EntryRequest(0, rows, []), 1, limits.RANGES_MAX),
        (lambda rows: control.EntryRequest(0, [], rows), 1, limits.RANGES_MAX),
    ],
)  # fmt: skip
def test_control_record_is_accepted_up_to_its_limit_of_entries(record_of, row, most):
    def decoded(count):
        return decode_control(*frame.decode_record(encode_control(record_of([row] * count))))

    assert decoded(most) == record_of([row] * most)
    with pytest.raises(InvalidFrameError, match="too many"):
        decoded(most + 1)


@pytest.mark.parametrize(
    ("index", "total", "content", "reason"),
    [
        (0, 0, b"x", "index or total"),
        (2, 2, b"x", "index or total"),
        (0, FRAGMENTS_MAX + 1, b"x", "index or total"),
        (0, 2, b"", "size"),
        (0, 1, frame.encode_record(frame.PART, b"x"), "nested"),
        (0, 1, frame.encode_record(frame.BUNDLE, b"x") + b"more", "wrong length"),
    ],
)
def test_invalid_fragment_is_rejected(index, total, content, reason):
    with pytest.raises(InvalidFrameError, match=reason):
        FragmentAssembler().add(struct.pack(">IHH", 1, index, total) + content)


def test_only_an_intact_frame_with_one_such_record_is_a_link_message():
    direct = frame.encode_link_message(frame.DIRECT, b"x")
    assert frame.decode_link_message(direct) == (frame.DIRECT, b"x")
    assert frame.decode_link_message(frame.encode_padding(3)) == (frame.PADDING, bytes(3))
    two = frame.encode_frame([frame.encode_record(frame.DIRECT, b"x")] * 2)
    for other in direct[:-1], two, frame.encode_frame([frame.encode_credit(1)]), b"":
        assert frame.decode_link_message(other) is None
