"""Several observers watch some ground together, and several detections without a place add up."""

import pytest

from flockmq_agent.contract.payloads.floor import Coverage, Unplaced
from flockmq_agent.world.floor.coverage import Views, survey, watched_cells
from flockmq_agent.world.floor.ground import zone_ground
from flockmq_agent.world.floor.hall import NO_HALL
from tests.features.floor_tracker.simulation import box

GROUND = zone_ground(box(0, 0, 6, 2), NO_HALL)
WEST, MIDDLE, EAST = (Coverage(box(x, -1, x + 3, 3)) for x in (-1, 2, 5))
POINTS = (1, 1), (3.5, 1), (5.5, 1)


def among(cells):
    return [bool(cells >> GROUND.window.bit(*point) & 1) for point in POINTS]


def test_coverages_that_only_meet_leave_no_seam():
    assert survey(GROUND, Views((WEST, EAST, MIDDLE)), "person") == (2, 0)


@pytest.mark.parametrize(
    ("views", "expected"),
    [
        (Views((WEST, EAST)), [True, False, True]),
        (Views((WEST, Coverage(EAST.outline, kinds=("pallet",)))), [True, False, False]),
        (
            Views((WEST, MIDDLE, EAST), (Unplaced(WEST.outline), Unplaced(EAST.outline))),
            [False, True, False],
        ),
    ],
)
def test_grid_and_survey_agree_on_what_is_watched(views, expected):
    assert among(watched_cells(GROUND.window, views, ["person"])) == expected
    assert among(~survey(GROUND, views, "person")[1]) == expected
