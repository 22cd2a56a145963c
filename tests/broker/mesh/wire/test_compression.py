"""Compressed bundle bodies: round trips, when compression is used, and invalid input."""

import struct
from random import Random

import lz4.block
import pytest
from hypothesis import given
from hypothesis import strategies as st

from flockmq_broker.mesh.limits import BODY_BYTES_MAX, COMPRESS_BYTES_MIN, COMPRESSION_RATIO_MAX
from flockmq_broker.mesh.wire.bundle import (
    Header,
    InvalidBundleError,
    Message,
    decode_body,
    encode_body,
)
from flockmq_broker.mesh.wire.compression import DecompressionError, compress, decompress

SIMILAR = b'{"kind":"stopped-vehicle","version":%d}'


def messages(count):
    return [
        Message(1 + number, 2, 0, 0, f"a/{number % 7}", SIMILAR % number) for number in range(count)
    ]


def with_length(length, block):
    """Return a compressed body that claims this length."""
    return struct.pack(">I", length) + block


@given(st.lists(st.sampled_from([b"north", b"south", b"\0", b"x" * 40]), max_size=400))
def test_compressed_body_round_trips(pieces):
    body = b"".join(pieces)
    compressed = compress(body)
    assert compressed is None or (decompress(compressed) == body and len(compressed) < len(body))


def test_similar_messages_compress_to_a_third():
    similar = messages(100)
    body, compressed = encode_body(similar)
    header = Header("a", 5, 1, 1, 100, 1000, 0, len(body), compressed=compressed)
    assert compressed
    assert len(body) < len(encode_body(similar[:50])[0]) * 3
    assert len(body) * 3 < sum(len(message.payload) for message in similar)
    assert [m.payload for m in decode_body(header, body)] == [m.payload for m in similar]


def test_small_or_random_body_is_not_compressed():
    small = Message(1, 2, 0, 0, "t", b"x" * (COMPRESS_BYTES_MIN - 20))
    assert not encode_body([small])[1]
    assert compress(Random(1).randbytes(8 * COMPRESS_BYTES_MIN)) is None


def test_body_above_the_ratio_limit_is_not_compressed():
    assert compress(bytes(BODY_BYTES_MAX)) is None


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"", "truncated"),
        (b"\0\0\0\1", "truncated"),
        (
            with_length(BODY_BYTES_MAX + 1, bytes(BODY_BYTES_MAX // COMPRESSION_RATIO_MAX)),
            "over the limits",
        ),
        (
            with_length(
                BODY_BYTES_MAX, lz4.block.compress(bytes(BODY_BYTES_MAX), store_size=False)
            ),
            "over the limits",
        ),
        (with_length(2**32 - 1, b"\x10x"), "over the limits"),
        (with_length(100, b"\xf0garbage"), "damaged"),
        (with_length(9, lz4.block.compress(b"x" * 20, store_size=False)), "damaged"),
        (with_length(21, lz4.block.compress(b"x" * 20, store_size=False)), "20 bytes, not 21"),
    ],
)
def test_invalid_compressed_body_is_rejected(data, reason):
    with pytest.raises(DecompressionError, match=reason):
        decompress(data)


@given(st.binary(max_size=200), st.integers(0, 3000))
def test_decompress_raises_only_its_own_error(block, length):
    try:
        assert len(decompress(with_length(length, block))) == length
    except DecompressionError:
        pass


def test_body_that_does_not_decompress_makes_the_bundle_invalid():
    with pytest.raises(InvalidBundleError, match="damaged"):
        decode_body(
            Header("a", 5, 1, 1, 1, 9, 0, 20, compressed=True), with_length(64, b"\xf0" * 16)
        )


@pytest.mark.parametrize(("random_bytes", "is_compressed"), [(700, True), (800, False)])
def test_body_is_compressed_only_if_that_saves_a_quarter(random_bytes, is_compressed):
    body = Random(1).randbytes(random_bytes).ljust(1_000)
    assert (compress(body) is not None) == is_compressed
