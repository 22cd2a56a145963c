"""The lag of a stream behind its own time stamps."""

import pytest

from flockmq.features.cameras.capture.stream_lag import StreamLag


@pytest.mark.parametrize(
    ("frames", "lag_s", "is_stuck"),
    [
        pytest.param([(n, 1.5 * n) for n in range(7)], 3, False, id="slow link"),
        pytest.param([(0, 0), (1, 3), (2, 3), (3, 3)], 0, False, id="caught up"),
        pytest.param([(0, 0), (1, 0), (2, 0), (3, 2)], 1, False, id="burst at the start"),
        pytest.param([(n, 1.0002 * n) for n in range(0, 90_000, 100)], 0, False, id="slow clock"),
        pytest.param([(50, 0), (51, 2), (0, 3), (1, 4)], 1, False, id="clock jumps back"),
        pytest.param([(0, 0), (900, 1), (901, 2)], 0, False, id="clock jumps ahead"),
        pytest.param([(7, n) for n in range(40)], 0, False, id="clock stands still"),
        pytest.param([(n, n + 2 * (n > 0)) for n in range(31)], 2, True, id="stays behind"),
    ],
)
def test_lag_follows_from_stamps_and_arrivals(frames, lag_s, is_stuck):
    lag = StreamLag()
    for stamp_s, arrival_s in frames:
        lag.note(round(stamp_s * 1e9), round(arrival_s * 1e9))
    assert (lag.lag_ns / 1e9, lag.is_stuck) == (pytest.approx(lag_s, abs=0.05), is_stuck)
