"""Deltas: their size after fine-tuning, and rejected ones."""

import hashlib
import struct
import zlib
from functools import cache
from random import Random

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from flockmq_agent.models.errors import DeltaRefusedError
from flockmq_agent.models.limits import DELTA_FRACTION_MAX
from flockmq_agent.models.transfer.delta import apply_delta, make_delta

MODEL_BYTES = 1_000_000
HEAD = struct.Struct(">4s32s32s7I")


@cache
def model(seed=1):
    """Return int8 weights like a quantiser's: normally distributed over the whole range."""
    weights = np.random.default_rng(seed).normal(0, 40, MODEL_BYTES)
    return np.clip(np.round(weights), -127, 127).astype(np.int8).tobytes()


def fine_tuned(base, begin, length, steps):
    """Change one layer's weights by about this many quantisation steps."""
    weights = np.frombuffer(base, np.int8).astype(np.int64)
    moved = np.random.default_rng(2).normal(0, steps, length)
    weights[begin : begin + length] = np.clip(
        np.round(weights[begin : begin + length] + moved), -127, 127
    )
    return weights.astype(np.int8).tobytes()


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize(
    ("length", "steps", "share"),
    [(320_000, 0.3, 0.03), (320_000, 1.0, 0.1), (100_000, 2.0, 0.05), (37_500, 40, 0.04)],
    ids=["largest-a-little", "largest", "second", "new-weights"],
)
def test_delta_of_a_fine_tuned_layer_is_under_a_tenth_of_the_file(length, steps, share):
    target = fine_tuned(model(), 250_003, length, steps)
    delta = make_delta(model(), target)
    assert len(delta) < share * len(target)
    assert apply_delta(delta, model()) == target


@pytest.mark.long
def test_packed_bytes_are_passed_to_zlib_once(monkeypatch):
    """zlib would copy the rest of the stream at each step."""
    handed = []

    class Counted:
        def __init__(self):
            self._unpack = decompressobj()

        def decompress(self, data, length):
            handed.append(len(data))
            return self._unpack.decompress(data, length)

        def __getattr__(self, name):
            return getattr(self._unpack, name)

    decompressobj = zlib.decompressobj
    target = fine_tuned(model(), 0, MODEL_BYTES, 2.0)
    delta = make_delta(model(), target)
    monkeypatch.setattr(zlib, "decompressobj", Counted)
    assert apply_delta(delta, model()) == target
    assert sum(handed) < 4 * len(delta)  # 31 times as it was, and more for larger ones


def trained(base, begin, rows, stride, steps):
    """Change one layer's weights like gradients do: some rows and columns more than others."""
    random = np.random.default_rng(4)
    far = np.exp(random.normal(0, 1, (rows, 1))) * np.exp(random.normal(0, 1, (1, stride)))
    moved = random.normal(0, 1, (rows, stride)) * far
    moved *= steps / np.sqrt((moved**2).mean())
    weights = np.frombuffer(base, np.int8).astype(np.int64)
    end = begin + rows * stride
    weights[begin:end] = np.clip(np.round(weights[begin:end] + moved.ravel()), -127, 127)
    return weights.astype(np.int8).tobytes()


@pytest.mark.slow
def test_sorted_layer_is_smaller_than_the_entropy_of_its_differences():
    """No code for single differences can be shorter than that entropy."""
    rows, stride = 256, 1_152
    target = trained(model(), 225_001, rows, stride, 2.0)
    difference = np.frombuffer(target, np.uint8) - np.frombuffer(model(), np.uint8)
    counts = np.bincount(difference[225_001 : 225_001 + rows * stride])
    shares = counts[counts > 0] / counts.sum()
    entropy_bytes = -(shares * np.log2(shares)).sum() * rows * stride / 8
    delta = make_delta(model(), target)
    assert len(delta) < 0.85 * entropy_bytes
    assert apply_delta(delta, model()) == target


@pytest.mark.slow
@settings(max_examples=30, deadline=None)
@given(
    rows=st.integers(1, 40),
    stride=st.integers(8, 80),
    cut=st.integers(0, 60),
    seed=st.integers(0, 9),
)
def test_layers_of_any_shape_are_restored(rows, stride, cut, seed):
    random = np.random.default_rng(seed)
    base = random.integers(0, 256, 5_000, np.uint8)
    target = base.copy()
    there = target[700 : 700 + max(1, rows * stride - cut)]
    loud = np.resize(np.repeat([0, 9], [stride // 2, stride - stride // 2]), len(there))
    there += (random.integers(-9, 10, len(there)) * (loud > 0)).astype(np.uint8)
    delta = make_delta(base.tobytes(), target.tobytes())
    if delta is not None:
        assert apply_delta(delta, base.tobytes()) == target.tobytes()


@pytest.mark.slow
def test_unrelated_model_has_no_delta():
    assert make_delta(model(), model(seed=9)) is None
    assert make_delta(model(), model()) is None
    assert make_delta(model(), model() + b"x") is None
    assert make_delta(b"", b"") is None


@pytest.mark.slow
@settings(max_examples=100, deadline=None)
@given(
    size=st.integers(1_000, 5_000),
    changes=st.lists(st.tuples(st.integers(0, 4_999), st.integers(0, 255)), max_size=20),
)
def test_any_change_is_restored(size, changes):
    base = Random(size).randbytes(size)
    target = bytearray(base)
    for at, value in changes:
        target[at % size] = value
    delta = make_delta(base, bytes(target))
    if target == base:
        assert delta is None
    else:
        assert len(delta) <= DELTA_FRACTION_MAX * size
        assert apply_delta(delta, base) == target


@pytest.mark.parametrize("at", [0, 999, 254, 255, 256, 509, 510, 511])
def test_first_last_and_distant_bytes_can_change(at):
    base = bytes(1_000)
    target = bytearray(base)
    target[at] = 7
    assert apply_delta(make_delta(base, bytes(target)), base) == target


SMALL = Random(3).randbytes(20_000)
TARGET = SMALL[:9_000] + bytes(100) + SMALL[9_100:]
DELTA = make_delta(SMALL, TARGET)


def test_delta_for_another_base_is_refused():
    with pytest.raises(DeltaRefusedError, match="another base"):
        apply_delta(DELTA, TARGET)
    with pytest.raises(DeltaRefusedError, match="it is for a base of 20000 bytes"):
        apply_delta(DELTA, SMALL[1:])


@pytest.mark.slow
@settings(max_examples=300, deadline=None)
@given(st.data())
def test_damaged_delta_is_refused_or_gives_the_right_result(data):
    damaged = bytearray(DELTA)
    if data.draw(st.booleans()):
        damaged = damaged[: data.draw(st.integers(0, len(damaged) - 1))]
    else:
        damaged[data.draw(st.integers(0, len(damaged) - 1))] ^= data.draw(st.integers(1, 255))
    try:
        made = apply_delta(bytes(damaged), SMALL)
    except DeltaRefusedError:
        return
    assert made == TARGET


def forged(gaps, differences, listed, *, extra=b"", sorted_by=(0, 0, 0), levels=b""):
    """Return a delta with correct digests and any content."""
    digests = hashlib.sha256(SMALL).digest(), hashlib.sha256(TARGET).digest()
    packed, packed_levels = zlib.compress(gaps), zlib.compress(levels)
    lengths = len(packed_levels), len(packed)
    head = HEAD.pack(b"FMD2", *digests, len(SMALL), listed, *sorted_by, *lengths)
    return head + packed_levels + packed + zlib.compress(differences) + extra


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("delta", "reason"),
    [
        (lambda: forged(bytes([255]) * 78 + bytes([110]), b"x", 1), "a position is out of range"),
        (lambda: forged(bytes([255]) * 10**7, b"", 0), "a position is out of range"),
        (lambda: forged(bytes(10**7), bytes(10**7), 10**7), "a position is out of range"),
        (lambda: forged(bytes(5), b"xx", 5), "fewer differences"),
        (lambda: forged(bytes(5), bytes(10**7), 5), "cut off, or too long"),
        (lambda: forged(bytes(5), b"xxxxx", 5, extra=b"more"), "cut off, or too long"),
        (lambda: forged(bytes(5), b"xxxxx", 4), "differs from the header"),
        (lambda: forged(bytes(5), b"xxxxx", 5), "does not match the target"),
        (lambda: forged(b"", b"", 0), "does not match the target"),
        (bytes, "too few for a delta"),
        (lambda: b"FMD1" + DELTA[4:], "invalid header"),
        (
            lambda: forged(bytes(5), b"xxxxx", 5, sorted_by=(19_000, 1_001, 10)),
            "position or size",
        ),
        (
            lambda: forged(bytes(5), b"xxxxx", 5, sorted_by=(0, 1_000, 1_001)),
            "position or size",
        ),
        (lambda: forged(bytes(5), b"xxxxx", 5, sorted_by=(0, 1_000, 0)), "position or size"),
        (
            lambda: forged(bytes(5), b"xxxxx", 5, sorted_by=(0, 1_000, 10), levels=bytes(109)),
            "too few levels",
        ),
        (
            lambda: forged(bytes(5), b"xxxxx", 5, sorted_by=(0, 1_000, 10), levels=bytes(10**7)),
            "differs from the header",
        ),
        (
            lambda: forged(bytes(5), b"xxxxx", 5, sorted_by=(0, 1_000, 10), levels=bytes(110)),
            "does not match the target",
        ),
    ],
)
def test_delta_with_positions_out_of_range_is_refused(delta, reason):
    with pytest.raises(DeltaRefusedError, match=reason):
        apply_delta(delta(), SMALL)
