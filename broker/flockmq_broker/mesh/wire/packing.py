"""Per-link dictionary compression ("packing") of small bundles: omits what the neighbour knows or can compute.

The body of most bundles is one or two JSON messages of a device: too short to compress by itself, and nearly the same
each time. LZ4 with a dictionary of their topics and fields halves the body. The bundle's header, which contains some of
the same names and stamps, is appended to the dictionary. The digest of the body is left out of the integrity tag, since
the receiver computes it anyway.

The receiver restores the original bytes, so packing is transparent to relays, logs and tags. A bundle is packed once
for all neighbours.

Messages on the topics of user programs are not in the dictionary, so packing them is not worth the time. Longer bodies
are compressed by their origin (`compression.py`).

Input is untrusted: the length of a body is checked before anything is allocated.
"""

from __future__ import annotations

import struct
from hashlib import sha256
from typing import Final

import lz4.block

from flockmq_broker.mesh.limits import PACKED_BODY_BYTES_MAX
from flockmq_broker.mesh.wire.bundle import is_unicast, read_body_bytes
from flockmq_broker.mesh.wire.frame import BUNDLE, BUNDLE_FIELDS, UNICAST, InvalidFrameError

DICTIONARY: Final = (
    b'"person":{"car":"zones":{"lines":{"entry":{"in":0,"out":0}}'
    b'/hourly/{"from_ms":1,"count":0,"noise":0.0}'
    b'/wanted/{"filters":["flock/v1/"],"since":"1"}'
    b'/alert/{"rule":"","device":"","name":"","state":"off","id":"","value":0.0,"by":"","at_ms":1,"webhook":"done"}'
    b'/status/{"state":"lost","incarnation":1,"refutation":0,"at_ms":1,"by":""}'
    b'/bridge/{"state":"active","connected":true}{"state":"standby","connected":true}'
    b'/link/{"state":"up","rtt_ms":0.0,"at_ms":1}'
    b'/count/{"replicas":{"1":[0,0]}}'
    b'/resources/{"cpu_percent":0.0,"rss_mb":0.0,"loop_lag_ms":0.0,"temperature_c":null,"at_ms":1,"cores":4,'
    b'"memory_free_mb":0.0,"serves":[{"id":"","name":"","version":"","ms":0.0,"waiting":0}],"release":"0.3.0",'
    b'"runtime":"ai_edge_litert","sensors":{"sensor":"delivering"},"rules":["'
    b'/heartbeat/{"at_ms":1,"incarnation":1,"uptime_s":0.0,"links":4,"sequence":1}'
    b'/sensor/{"tick_s":0.0,"phase":0,"standing":[0,0,0,0],"vehicles":[0,0,0,0],"speed_mps":[0.0,0.0,0.0,0.0],"at_ms":1}'
    b'/inference/{"name":"","version":"1","tick_s":0.0,"horizon_s":0.0,"forecast":[0.0],"latency_ms":0.0,'
    b'"state_age_ms":0.0,"at_ms":1,"by":"","kind":"student","outputs":{"":[[0.0]]},"label":""}'
    b'/obstacle/{"kind":"vehicle","state":"gone","approach":"","distance_m":0.0,"version":1,"at_ms":1,"ttl_ms":60000,'
    b'"x_m":0.0,"y_m":0.0,"z_m":0.0,"frame":"","zones":[""]}flock/v1/{"kind":"person","state":"present","approach":"'
)
"""The LZ4 dictionary for packing small bundles: the topics and fields that devices publish most.

The dictionary is part of the protocol and never changes: devices of all releases must have the same one. A new
dictionary would need a record kind of its own. Fields that are not in the dictionary are still sent, uncompressed."""


def pack(head: bytes, body: bytes) -> tuple[bytes, bytes] | None:
    """Compress a small bundle with the dictionary. Return a PACKED record's header and body, or None if no shorter."""
    before, _, behind = head.rpartition(sha256(body).digest())
    if before and behind:
        head = before + behind
    else:
        behind = b""
    block: bytes = lz4.block.compress(body, store_size=False, dict=DICTIONARY + head)
    return (head, bytes((len(behind),)) + block) if len(block) < len(body) else None


def unpack(data: bytes) -> tuple[int, bytes]:
    """Restore a PACKED record to the kind and body of the original BUNDLE or UNICAST record.

    Raises:
        InvalidFrameError: The data does not hold a packed bundle.
    """
    try:
        remaining_ms, hops, head_bytes = BUNDLE_FIELDS.unpack_from(data)
        at = BUNDLE_FIELDS.size + head_bytes
        head, behind = data[BUNDLE_FIELDS.size : at], data[at]
        body = unpack_body(head, data[at + 1 :])
    except (struct.error, IndexError):
        raise InvalidFrameError("packed bundle truncated") from None
    if behind:
        head = head[:-behind] + sha256(body).digest() + head[-behind:]
    fields = BUNDLE_FIELDS.pack(remaining_ms, hops, len(head))
    return UNICAST if is_unicast(head) else BUNDLE, b"".join((fields, head, body))


def unpack_body(head: bytes, block: bytes) -> bytes:
    """Restore a bundle's body from the header and the LZ4 block of its PACKED record.

    Raises:
        InvalidFrameError: The block is damaged, or the body is too long.
    """
    body_bytes = read_body_bytes(head)
    if not 0 < body_bytes <= PACKED_BODY_BYTES_MAX:
        raise InvalidFrameError(f"packed bundle with a body of {body_bytes} bytes")
    try:
        body: bytes = lz4.block.decompress(
            block, uncompressed_size=body_bytes, dict=DICTIONARY + head
        )
    except lz4.block.LZ4BlockError as error:
        raise InvalidFrameError(f"packed bundle is damaged: {error}") from None
    return body
