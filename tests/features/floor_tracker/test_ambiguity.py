"""Which of its two places an ambiguous detection keeps."""

import pytest

from flockmq.features.floor_tracker.ambiguity import resolved
from flockmq.features.floor_tracker.gating import Expected
from flockmq_agent.core.interfaces.sensor import FloorDetection, FloorPlace
from flockmq_agent.world.floor.fusion import Estimate

ERROR = 0.01, 0, 0.01


@pytest.mark.parametrize(
    ("x_m", "kind", "observers", "places"),
    [
        (1, "person", "a", (1, 4)),
        (4, "person", "a", (4, 1)),
        (1, "person", "ab", (1, None)),
        (4, "person", "ab", (4, None)),
        (2.5, "person", "ab", (1, 4)),
        (1, "pallet", "ab", (1, 4)),
    ],
)
def test_guessed_second_place_ends_when_two_observers_agree_on_the_first(
    x_m, kind, observers, places
):
    detection = FloorDetection("person", 1, 0, ERROR, other=FloorPlace(4, 0, ERROR))
    known = Expected(
        kind, Estimate(x_m, 0, 0, 0, ERROR, 0.1), 0, is_confirmed=True, observed_tracks=list(observers),
        in_sight_of=set(observers), is_outvoted=False, is_body=False,
    )  # fmt: skip
    (found,) = resolved([detection], [known])
    assert (found.x_m, found.other and found.other.x_m) == places
