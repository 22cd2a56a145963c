"""Keeps a track report within the size of a payload. This module does no I/O."""

from __future__ import annotations

from itertools import accumulate
from typing import TYPE_CHECKING, Final

from msgspec.json import Encoder
from msgspec.structs import replace

from flockmq_agent.contract.limits import PAYLOAD_BYTES_MAX

if TYPE_CHECKING:
    from flockmq.features.floor_tracker.scan_placer import PlacedScan
    from flockmq_agent.contract.payloads.floor import Track, Unplaced

HEADER_BYTES: Final = 640
"""Room for the fields of a report besides its tracks, polygons and kinds, which take up to about 520 bytes."""
TRACK_BYTES_MAX: Final = 1_024
"""No track is longer, even with unrounded numbers and an escaped kind. So most reports fit without a trial encoding."""
_encode: Final = Encoder(enc_hook=float).encode  # a sensor's polygon may hold numpy's floats


def tracks_that_fit(
    tracks: tuple[Track, ...], scan: PlacedScan, unplaced: Unplaced | None = None
) -> tuple[Track, ...]:
    """Return the tracks for a report. If they are too long, give up their smoothing, and then those missed longest."""
    others = scan.covers or scan.kinds, unplaced
    room = PAYLOAD_BYTES_MAX - HEADER_BYTES - len(_encode(others))
    if len(tracks) * TRACK_BYTES_MAX <= room or len(_encode(tracks)) <= room:
        return tracks
    short = sorted(map(_at_detection, tracks), key=lambda track: track.age_ms)
    sizes = accumulate(len(_encode(track)) + 1 for track in short)
    return tuple(track for track, size in zip(short, sizes, strict=True) if size <= room)


def _at_detection(track: Track) -> Track:
    """Return a track that is moved onto its last detection, and states no other place."""
    if track.detected_at is None:
        return replace(track, expected_at=None)
    (x, y), (vx, vy), age_s = track.detected_at, track.velocity, track.age_ms / 1e3
    position = round(x + vx * age_s, 2), round(y + vy * age_s, 2)
    return replace(track, position=position, detected_at=None, expected_at=None)
