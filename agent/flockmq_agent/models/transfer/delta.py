"""Makes and applies deltas between two versions of a model with the same size.

Fine-tuning a quantised network moves the weights of some layers by a few steps and leaves everything else in place. So
a delta stores the distance from each changed byte to the next, and how much each changed, modulo 256. These are small
numbers, which a Huffman code packs close to their entropy. Where nearly every byte changed, the few unchanged ones are
listed as changed by 0 if that is shorter. Layout, integers big-endian:

    4 bytes    FMD2
    32, 32     SHA-256 of the base and of the target
    4, 4       size of both, number of listed bytes
    4, 4, 4    start, length and stride of the sorted layer (`layer_order.py`); length 0 if there is none
    4, 4       length of the packed levels and of the packed gaps
    n bytes    levels, deflated: one byte for each row and each column of that layer
    n bytes    gaps, deflated: a byte below 255 skips that many bytes to a listed one; 255 skips 255
    the rest   differences, deflated: one byte for each listed one

A delta is decompressed step by step, so a malicious one costs no memory. A bad delta raises `DeltaRefusedError`, and
the full file is fetched. Source: RFC 1951 for deflate; bsdiff (Percival, 2003) for adding differences instead of
replacing bytes.
"""

from __future__ import annotations

import hashlib
import struct
import zlib
from typing import Final

import numpy as np

from flockmq_agent.models.errors import DeltaRefusedError
from flockmq_agent.models.limits import (
    DELTA_FRACTION_MAX,
    DELTA_STEP_BYTES,
    MODEL_BYTES_MAX,
)
from flockmq_agent.models.transfer.layer_order import (
    Bytes,
    LayerOrder,
    Positions,
    compute_levels,
    is_sortable,
    level_count,
    likely_strides,
)

_HEAD: Final = struct.Struct(">4s32s32s7I")
_MAGIC: Final = b"FMD2"
_FAR: Final = 255
_CLOSE: Final = 8
"""Largest gap whose unchanged bytes are listed as changed by 0, which costs less than encoding the gap. On int8
weights, 8 to 32 gave the same size."""


def make_delta(base: bytes, target: bytes) -> bytes | None:
    """Make a delta, or return None if it is not worth using. Takes 0.1 s a megabyte; call it in a thread."""
    if len(base) != len(target) or base == target:
        return None
    old, new = np.frombuffer(base, np.uint8), np.frombuffer(target, np.uint8)
    digests = hashlib.sha256(base).digest(), hashlib.sha256(target).digest()
    difference = new - old
    changed = np.flatnonzero(difference)
    begin, length = int(changed[0]), int(changed[-1] - changed[0]) + 1
    layer = difference[begin : begin + length]
    deltas = [_packed(digests, difference, LayerOrder(begin, 0, 0, b""))]
    for stride in likely_strides(layer):
        sorting = LayerOrder(begin, length, stride, compute_levels(layer, stride))
        there = difference.copy()
        there[begin : begin + length] = layer[sorting.order()]
        deltas.append(_packed(digests, there, sorting))
    delta = min(deltas, key=len)
    return delta if len(delta) <= DELTA_FRACTION_MAX * len(target) else None


def _packed(digests: tuple[bytes, bytes], difference: Bytes, sorting: LayerOrder) -> bytes:
    """Pack the differences in this order, with or without some unchanged bytes. Return the shorter delta."""
    changed = np.flatnonzero(difference)
    levels, size_bytes = _pack(sorting.levels), len(difference)
    where = (sorting.begin, sorting.length, sorting.stride)
    deltas = []
    for at in (changed, _filled(changed)):
        gaps = _pack(_steps(at))
        counts = (size_bytes, len(at), *where, len(levels), len(gaps))
        head = _HEAD.pack(_MAGIC, *digests, *counts)
        deltas.append(head + levels + gaps + _pack(difference[at].tobytes()))
    return min(deltas, key=len)


def _filled(at: Positions) -> Positions:
    """Return the positions with gaps of up to _CLOSE between them filled in."""
    before = np.diff(at, prepend=at[0] - 1) - 1
    close = before <= _CLOSE
    between = [at[close & (before >= step)] - step for step in range(1, _CLOSE + 1)]
    return np.sort(np.concatenate([at, *between]))


def _steps(at: Positions) -> bytes:
    """Encode positions as gaps of one byte each."""
    gaps = np.diff(at, prepend=-1) - 1
    ends = np.cumsum(gaps // _FAR + 1) - 1
    steps = np.full(int(ends[-1]) + 1, _FAR, np.uint8)
    steps[ends] = gaps % _FAR
    return steps.tobytes()


def _pack(data: bytes) -> bytes:
    """Deflate without match search: weights repeat only in runs, and this takes a hundredth of the time."""
    packed = []
    for strategy in (zlib.Z_HUFFMAN_ONLY, zlib.Z_RLE):
        packer = zlib.compressobj(strategy=strategy)
        packed.append(packer.compress(data) + packer.flush())
    return min(packed, key=len)


def apply_delta(delta: bytes, base: bytes) -> bytes:
    """Make the target from the base, and check its digest. Blocks; call it in a thread.

    Raises:
        DeltaRefusedError: The delta is damaged, or is for another base.
    """
    try:
        magic, base_digest, target_digest, *counts = _HEAD.unpack_from(delta)
    except struct.error:
        raise DeltaRefusedError(f"{len(delta)} bytes are too few for a delta") from None
    size_bytes, changes, begin, length, stride, levels_bytes, gaps_bytes = counts
    if magic != _MAGIC or levels_bytes + gaps_bytes > len(delta) - _HEAD.size:
        raise DeltaRefusedError("the delta has an invalid header")
    if size_bytes != len(base) or size_bytes > MODEL_BYTES_MAX:
        raise DeltaRefusedError(f"it is for a base of {size_bytes} bytes, not {len(base)}")
    gaps_at = _HEAD.size + levels_bytes
    levels = _Stream(delta[_HEAD.size : gaps_at])
    gaps = _Stream(delta[gaps_at : gaps_at + gaps_bytes])
    differences = _Stream(delta[gaps_at + gaps_bytes :])
    target = np.frombuffer(base, np.uint8).copy()
    if length:
        if begin + length > size_bytes or not is_sortable(length, stride):
            raise DeltaRefusedError("the delta refers to a layer with an invalid position or size")
        sorting = LayerOrder(begin, length, stride, levels.read(level_count(length, stride)))
        listed = _change_sorted(target, sorting, gaps, differences)
    else:
        listed = _change(target, gaps, differences)
    if listed != changes or not levels.ended:
        raise DeltaRefusedError("the number of changed bytes differs from the header")
    data = target.tobytes()
    if hashlib.sha256(data).digest() != target_digest:
        # A right result proves the base, so the base is hashed only to explain a wrong one.
        if hashlib.sha256(base).digest() != base_digest:
            raise DeltaRefusedError("it is for another base")
        raise DeltaRefusedError("the result does not match the target's digest")
    return data


def target_sha256(delta: bytes) -> str:
    """Return the digest, in hex, against which `apply_delta` has checked the result of this delta."""
    digest: bytes = _HEAD.unpack_from(delta)[2]
    return digest.hex()


def _change_sorted(target: Bytes, sorting: LayerOrder, gaps: _Stream, differences: _Stream) -> int:
    """Apply the differences to a layer in its sorted order. Return how many there were."""
    if len(sorting.levels) != level_count(sorting.length, sorting.stride):
        raise DeltaRefusedError("there are too few levels for the rows and columns")
    layer, order = target[sorting.begin : sorting.begin + sorting.length], sorting.order()
    layer[:] = layer[order]
    listed = _change(target, gaps, differences)
    layer[order] = layer.copy()
    return listed


def _change(target: Bytes, gaps: _Stream, differences: _Stream) -> int:
    """Add the differences in place. Return how many there were."""
    offset = changes = 0
    while packed := gaps.read(DELTA_STEP_BYTES):
        steps = np.frombuffer(packed, np.uint8)
        changed = steps != _FAR
        at = offset + np.cumsum(steps.astype(np.int64) + changed) - 1
        offset = int(at[-1]) + 1
        if offset > len(target):
            raise DeltaRefusedError("a position is out of range")
        count = int(changed.sum())
        added = differences.read(count)
        if len(added) != count:
            raise DeltaRefusedError("there are fewer differences than positions")
        target[at[changed]] += np.frombuffer(added, np.uint8)
        changes += count
    if not (gaps.ended and differences.ended):
        raise DeltaRefusedError("the delta is cut off, or too long")
    return changes


class _Stream:
    """Decompresses bytes as they are read.

    Input is passed to zlib in steps, because zlib copies the unused part each time.
    """

    def __init__(self, packed: bytes) -> None:
        self._unpack = zlib.decompressobj()
        self._packed = memoryview(packed)
        self._unconsumed = b""

    def read(self, size_bytes: int) -> bytes:
        """Return this many bytes, or fewer at the end."""
        unpacked = b""
        while len(unpacked) < size_bytes and not self._unpack.eof:
            if not self._unconsumed:
                self._unconsumed = bytes(self._packed[:DELTA_STEP_BYTES])
                self._packed = self._packed[DELTA_STEP_BYTES:]
            last = not self._packed
            try:
                more = self._unpack.decompress(self._unconsumed, size_bytes - len(unpacked))
            except zlib.error as error:
                raise DeltaRefusedError(f"it cannot be decompressed: {error}") from None
            self._unconsumed = self._unpack.unconsumed_tail
            if not more and last:
                break
            unpacked += more
        return unpacked

    @property
    def ended(self) -> bool:
        """Whether everything was read, with nothing left over."""
        rest = self.read(1)
        return not rest and self._unpack.eof and not self._unpack.unused_data and not self._packed
