"""Binary bodies are divided into messages and joined again, whatever the order, within bounds."""

import os
from random import Random

import pytest

from flockmq_broker.base.multipart import (
    BODY_BYTES_MAX,
    JOINING_BYTES_MAX,
    PART_BYTES,
    BodyAssembler,
    BodyInvalid,
    divide,
)


def join(joiner, parts, call="1", now_s=0.0):
    return [joiner.add("a", call, part, now_s) for part in parts]


@pytest.mark.parametrize("size", [0, 1, 65_536, 65_537, 1_000_000])
def test_parts_in_any_order_give_the_body(size):
    body = os.urandom(size)
    parts = divide(body)
    Random(size).shuffle(parts)
    *before, last = join(BodyAssembler(), parts)
    assert last == body
    assert before == [None] * (len(parts) - 1)


@pytest.mark.parametrize(
    "part", [b"", b"\x01", b"\x02\0\0\0\1x", b"\x01\0\1\0\1x", b"\x01\0\0\xff\xffx"]
)
def test_messages_that_are_no_parts_are_refused(part):
    with pytest.raises(BodyInvalid):
        BodyAssembler().add("a", "1", part, 0.0)


def test_parts_that_contradict_each_other_are_refused():
    joiner = BodyAssembler()
    first, *_ = divide(bytes(200_000))
    joiner.add("a", "1", first, 0.0)
    for part in (first, divide(bytes(100_000))[1]):
        with pytest.raises(BodyInvalid, match="contradicts"):
            joiner.add("a", "1", part, 0.0)


@pytest.mark.slow
def test_incomplete_bodies_are_dropped_after_a_while_and_beyond_the_limit():
    joiner = BodyAssembler()
    *most, last = divide(bytes(200_000))
    join(joiner, most, "old")
    join(joiner, most, "new", now_s=29.0)
    join(joiner, most[:1], "later", now_s=31.0)
    assert joiner.add("a", "old", last, 31.0) is None
    assert joiner.add("a", "new", last, 31.0) == bytes(200_000)
    large = divide(bytes(BODY_BYTES_MAX))[:-1]
    for call in "123":
        join(joiner, large, call, now_s=32.0)
    assert joiner._size_bytes <= JOINING_BYTES_MAX


def test_endless_bodies_of_one_device_cost_no_other_device_its_body():
    joiner = BodyAssembler()
    *most, last = divide(bytes(200_000))
    join(joiner, most)
    first, _ = divide(bytes(2 * PART_BYTES))
    for call in range(JOINING_BYTES_MAX // PART_BYTES + 10):
        assert joiner.add("b", str(call), first, 0.0) is None
    assert joiner.add("a", "1", last, 0.0) == bytes(200_000)


@pytest.mark.slow
def test_empty_and_refused_parts_take_a_limited_amount_of_memory():
    joiner = BodyAssembler()
    for call in range(15_000):
        joiner.add("a", str(call), b"\x01\0\0\x01\x10", 0.0)
    assert len(joiner._bodies) < 15_000
    joiner = BodyAssembler()
    with pytest.raises(BodyInvalid):
        joiner.add("a", "1", b"\x01\0\0\0\2" + bytes(PART_BYTES + 1), 0.0)
    assert not joiner._bodies
