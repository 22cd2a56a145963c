"""The deflate stream of a link: its format, what may enter its history, and what its reader refuses."""

import tracemalloc
import zlib
from random import Random

import pytest

from flockmq_broker.mesh.wire import frame
from flockmq_broker.mesh.wire.bundle import Header, encode_header, message_of
from flockmq_broker.mesh.wire.frame import InvalidFrameError, encode_frame
from flockmq_broker.mesh.wire.message import encode_messages
from flockmq_broker.mesh.wire.packing import pack
from flockmq_broker.server.links.deflation import Deflater, Inflater
from flockmq_broker.topics.contract import TABLE
from tests.broker.server.links.histories import OBSTACLE, ROCK, topic_of, topics_in_history

CREDIT = frame.encode_credit(7)


def record(*topics, payload=ROCK, properties=b"", body=None):
    """Return a packed bundle that expires, with a message on each topic."""
    messages = [message_of(1, 2, 900, 0, topic, payload, properties) for topic in topics]
    body = body or encode_messages(messages)
    head = encode_header(Header("a", 3, 1, 1, len(topics), 1, 900, len(body)))
    packed = frame.encode_bundle(*pack(head, body), 900, 0, frame.PACKED)
    return frame.encode_timed(packed, 0)


def forged(*runs, flush=zlib.Z_SYNC_FLUSH):
    """Return a link's first deflated frame, with any content and the right checksum."""
    stream, data = zlib.compressobj(wbits=-14), b"\2" + zlib.crc32(b"".join(runs)).to_bytes(4)
    for run in runs:
        block = (stream.compress(run) + stream.flush(flush)).removesuffix(b"\0\0\xff\xff")
        data += (0x8000 | len(block)).to_bytes(2) + block
    return data


def test_similar_frame_shrinks_to_a_quarter():
    deflater = Deflater()
    deflater.deflate(encode_frame([record(OBSTACLE)]))
    moved = encode_frame([record(OBSTACLE, payload=ROCK.replace(b"29", b"31"))])
    assert len(deflater.deflate(moved)) < len(moved) / 4


def test_only_four_classes_of_topics_enter_the_history():
    frames = {row.name: encode_frame([record(topic_of(row))]) for row in TABLE}
    deflated = {name for name, data in frames.items() if Deflater().deflate(data) != data}
    assert deflated == {"heartbeat", "inference", "tracks", "obstacle"}


@pytest.mark.parametrize(
    "other",
    [
        pytest.param(record("door"), id="user's topic"),
        pytest.param(record("door", payload=OBSTACLE.encode() + ROCK), id="imitating payload"),
        pytest.param(record(OBSTACLE + "/pin"), id="below the contract"),
        pytest.param(record(OBSTACLE, "door", OBSTACLE), id="shared bundle"),
        pytest.param(record(OBSTACLE, properties=b"\x09\0\3pin"), id="properties"),
        pytest.param(record(OBSTACLE, body=ROCK), id="unreadable body"),
        pytest.param(frame.encode_record(frame.PART, record(OBSTACLE)), id="fragment"),
    ],
)
def test_other_record_stays_plain_and_in_its_place(other):
    original = encode_frame([other, record(OBSTACLE), other, record(OBSTACLE), CREDIT])
    sent = Deflater().deflate(original)
    assert sent.count(other) == 2
    assert topics_in_history([sent]) == [OBSTACLE] * 2
    assert Inflater().inflate(sent) == original


@pytest.mark.parametrize(("size", "version"), [(1_024, 2), (1_025, 1)])
def test_only_small_frames_are_deflated(size, version):
    first = record(OBSTACLE)
    original = encode_frame([first, frame.encode_record(99, bytes(size - len(first) - 10))])
    sent = Deflater().deflate(original)
    assert (len(original), sent[0]) == (size, version)
    assert version == 1 or Inflater().inflate(sent) == original


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        pytest.param(forged(bytes(1_020)), "inflates to over", id="one byte too long"),
        pytest.param(forged(bytes(1_019), b"x"), "inflates to over", id="too long together"),
        pytest.param(forged(bytes(1_019)) + b"\0\1x", "inflates to over", id="with a plain run"),
        pytest.param(forged() + bytes(3_000), "over the limit", id="empty runs"),
        pytest.param(forged(CREDIT, flush=zlib.Z_FINISH), "stream ends", id="final block"),
        pytest.param(forged(CREDIT)[:-1], "truncated", id="half a run"),
        pytest.param(forged(CREDIT) + b"\0", "truncated", id="half a length"),
        pytest.param(forged() + b"\x80\1\xff", "damaged", id="no deflate"),
        pytest.param(b"\2", "checksum", id="no checksum"),
    ],
)
def test_reader_refuses(data, reason):
    with pytest.raises(InvalidFrameError, match=reason):
        Inflater().inflate(data)


@pytest.mark.parametrize("before", [b"", bytes(1_019)], ids=["first", "in a full frame"])
def test_bomb_is_refused_before_it_takes_memory(before):
    bomb, inflater = forged(before, bytes(1_500_000)), Inflater()
    tracemalloc.start()
    try:
        with pytest.raises(InvalidFrameError, match="inflates to over"):
            inflater.inflate(bomb)
        assert tracemalloc.get_traced_memory()[1] < 500_000
    finally:
        tracemalloc.stop()


def damage(data, random):
    """Return a frame with a flipped bit, or with some bytes replaced, added or cut off."""
    at = random.randrange(1, len(data))
    return data[:at] + random.choice(
        [
            bytes([data[at] ^ 1 << random.randrange(8)]) + data[at + 1 :],
            random.randbytes(random.randrange(9)) + data[at + random.randrange(9) :],
            random.randbytes(random.randrange(3_000)),
            b"",
        ]
    )


@pytest.mark.parametrize("seed", range(20))
def test_fuzzed_stream_gives_the_original_frames_or_is_refused(seed):
    random, refused = Random(seed), 0
    own = [record(OBSTACLE, payload=ROCK + random.randbytes(size)) for size in range(40)]
    for _ in range(200):
        deflater, inflater, is_intact = Deflater(), Inflater(), True
        for _ in range(10):
            records = [*random.sample(own, 2), *[CREDIT] * random.randrange(3)]
            random.shuffle(records)
            original = encode_frame(records)
            copies = [deflater.deflate(original)]
            if random.random() < 0.3:
                damaged, is_intact = [damage(copies[0], random)], False
                copies = random.choice([[], copies * 2, damaged, damaged])
            try:
                assert all(inflater.inflate(each) == original for each in copies)
            except InvalidFrameError:
                assert not is_intact
                refused += 1
                break
    assert refused > 150
