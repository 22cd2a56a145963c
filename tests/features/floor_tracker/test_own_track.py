"""A track stays within the limits of a report, whatever the errors of its detections."""

import math

import msgspec
import pytest

from flockmq.features.floor_tracker.own_track import OwnTrack
from flockmq.features.tracking.kalman import ConstantVelocityFilter
from flockmq_agent.contract.payloads.floor import Track
from flockmq_agent.core.interfaces.sensor import FloorDetection


@pytest.mark.parametrize("along_m", [0.01, 20, 1_000])
@pytest.mark.parametrize("angle", [0, 0.01, 0.8, -0.8])
def test_error_as_thin_as_a_needle_gives_valid_tracks(along_m, angle):
    x, y = along_m * math.cos(angle), along_m * math.sin(angle)
    error = x * x + 1e-4, x * y, y * y + 1e-4
    own = ConstantVelocityFilter(0, 0, error, 0, 0, 1.0)
    track = OwnTrack("1-abcd", "person", own, 1, 0, 0, FloorDetection("person", 0, 0, error))
    for each in (track.exact("seen", 0), track.published("seen", 0, None)):
        assert msgspec.json.decode(msgspec.json.encode(each), type=Track) == each
