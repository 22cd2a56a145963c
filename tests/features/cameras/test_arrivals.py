"""The timeout of a camera whose rate changes."""

import random

import pytest

from flockmq.features.cameras.capture.arrivals import Arrivals
from flockmq.features.cameras.model_pictures.timeout import arrivals_for
from flockmq_agent.core.config.tables.inputs import CameraInput, PicturesInput

FAST, SLOW, BURST = [0.05] * 40, [4] * 20, [0.01] * 8
LOSS = None


def timeouts_s(gaps_s, arrivals=None):
    """Return the timeout that follows each gap."""
    arrivals, now_ns, timeouts = arrivals or Arrivals(), 0, []
    arrivals.note(now_ns)
    for gap_s in gaps_s:
        if gap_s is LOSS:
            arrivals.note_loss()
            continue
        arrivals.note(now_ns := now_ns + round(gap_s * 1e9))
        timeouts.append(round((arrivals.due_ns() - now_ns) / 1e9, 2))
    return timeouts


@pytest.mark.parametrize(
    "later_s",
    [SLOW, [0.05 * 1.01**step for step in range(500)], [LOSS, 4] * 20, [LOSS, 4, *BURST] * 20],
    ids=["suddenly", "gradually", "across reconnects", "in bursts"],
)
@pytest.mark.parametrize("first_s", [FAST, FAST[:16], [0.55] * 3])
def test_fast_camera_earns_no_longer_timeout(first_s, later_s):
    assert set(timeouts_s(first_s + later_s)) == {0.85}


def test_slow_camera_earns_no_longer_timeout_either():
    assert max(timeouts_s([2] * 5 + [2 * 1.05**step for step in range(50)])) == 3


def test_slow_start_is_forgotten_once_the_camera_has_been_fast():
    assert set(timeouts_s(SLOW + FAST + SLOW)[-len(SLOW) :]) == {0.85}


@pytest.mark.parametrize(
    "gaps_s", [SLOW, BURST + SLOW, [*SLOW, LOSS, 30, *BURST, 4, 4, 4], [60, 60, *SLOW]]
)
def test_camera_that_is_slow_from_the_start_keeps_its_timeout(gaps_s):
    assert timeouts_s(gaps_s)[-1] == 6


def test_stream_that_stalls_and_catches_up_from_the_start_is_not_slow():
    assert set(timeouts_s([4, *BURST] * 20)) == {0.85}


def test_jitter_does_not_wear_the_timeout_down():
    chance = random.Random(0)
    timeouts = timeouts_s([2] * 5 + [chance.uniform(1.4, 2.6) for _ in range(20_000)] + [2] * 3)
    assert timeouts[-1] == 3


@pytest.mark.parametrize(
    ("config", "timeout_s"),
    [
        (CameraInput(camera=0), 0.85),
        (CameraInput(camera=0, frozen_ms=1_400), 0.85),
        (CameraInput(camera=0, frames_per_s=0.5), 3),
        (CameraInput(camera=0, frozen_ms=5_000), 5),
        (PicturesInput(pictures="local/photo"), 0.85),
        (PicturesInput(pictures="local/photo", frozen_ms=600_000), 6),
    ],
)
def test_input_may_slow_down_as_far_as_its_keys_allow(config, timeout_s):
    timeouts = timeouts_s(FAST + SLOW, arrivals_for(config))
    assert (timeouts[len(FAST)], timeouts[-1]) == (0.85, timeout_s)


def test_video_file_is_never_too_slow():
    arrivals = Arrivals()
    for now_ms in [*range(0, 2_000, 50), *range(4_000, 40_000, 4_000)]:
        arrivals.note(now_ms * 10**6, is_live=False)
        assert not arrivals.is_too_slow(now_ms * 10**6)
