"""When a camera has too few frames for counting, and why."""

import pytest

from flockmq.features.cameras.frame_rate import FrameRate

MS = 10**6


def why(frames_per_s=5, gaps_ms=(200,) * 12, model_ms=30):
    rate, now_ns = FrameRate(frames_per_s), 0
    for gap_ms in gaps_ms:
        now_ns += gap_ms * MS
        rate.note_frame(now_ns)
    for _ in range(12):
        rate.note_result(now_ns, now_ns := now_ns + model_ms * MS)
    problem = rate.problem("door")
    return problem and problem.why


@pytest.mark.parametrize(
    ("camera", "reason"),
    [
        ({}, None),
        ({"gaps_ms": [550] * 12}, None),
        ({"gaps_ms": [200] * 10 + [60_000]}, None),
        ({"gaps_ms": [1_000] * 3}, None),
        ({"gaps_ms": [1_000] * 12}, "it delivers a frame only every 1.0 s"),
        ({"gaps_ms": [1_000] * 12, "frames_per_s": 1}, "frames_per_s is 1"),
        ({"model_ms": 900}, "its model takes 0.9 s for a frame"),
    ],
)
def test_cause_of_a_low_rate_is_named(camera, reason):
    assert why(**camera) == reason
