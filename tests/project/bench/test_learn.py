"""`learn` with movements that are easy to tell apart: all of its cases, and what lies do."""

import numpy as np
import pytest

from bench.benchmarks import learn
from bench.common.targets import TARGETS
from bench.learning.recordings import HZ, Watch


def recordings():
    """Return ten people's exercises, each with a rhythm of its own."""
    random = np.random.default_rng(1)
    seconds = np.arange(24 * HZ)[:, None] / HZ
    return {
        Watch(person, is_right): {
            f"exercise {number}": np.sin(
                seconds * (2 + 1.5 * number + 0.05 * person) + np.arange(6) * number
            )
            + random.normal(0, 0.1, (len(seconds), 6))
            for number in range(7)
        }
        for person in range(10)
        for is_right in (False, True)
    }


@pytest.mark.long
async def test_taught_exercises_are_recognised(monkeypatch):
    monkeypatch.setattr(learn, "recordings", recordings)
    found = (await learn.run(quick=True)).json()
    assert set(found["ratios"]) == {
        *TARGETS["learn"],
        "lost_to_liars_about_two",
        "until_all_know_s",
    }
    assert found["systems"]["shipped model"]["new"] == 0
    assert found["ratios"]["newcomer"] > 0.95
    assert found["ratios"]["lost_to_liars"] < 0.05
    assert found["ratios"]["lost_to_liars_about_two"] > found["ratios"]["lost_to_liars"]
