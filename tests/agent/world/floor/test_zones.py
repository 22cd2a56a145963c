"""A zone has a count only while living observers cover all of it."""

import pytest

from flockmq_agent.contract.payloads.floor import Coverage
from flockmq_agent.world.floor.summary import zone_summary
from tests.agent.world.floor.reports import floor_of, layout, report, track
from tests.features.floor_tracker.simulation import box

PRESS = box(0, 0, 4, 2)
ALL, LEFT, RIGHT = box(-1, -1, 5, 3), box(-1, -1, 2, 3), box(2, -1, 5, 3)


def zone_under(*coverages, tracks=(), outline=PRESS):
    reports = [report(f"d{n}", covers=each) for n, each in enumerate(coverages)]
    return floor_of(layout(press=outline), report("a", *tracks), *reports).zones["press"]


@pytest.mark.parametrize(
    ("coverages", "count"),
    [
        ([], None),
        ([Coverage(ALL)], 0),
        ([Coverage(PRESS)], 0),
        ([Coverage(LEFT)], None),
        ([Coverage(LEFT), Coverage(RIGHT)], 0),
        ([Coverage(LEFT), Coverage(box(2.3, -1, 5, 3))], None),
        ([Coverage(box(-1, -1, 5, 1)), Coverage(box(-1, 1.3, 5, 3))], None),
        ([Coverage(ALL, (box(1, 1, 1.5, 1.5),))], None),
        ([Coverage(ALL, (box(1, 1, 1.5, 1.5),)), Coverage(LEFT)], 0),
        ([Coverage(ALL, (box(1, 0, 3, 2), box(0.5, 0, 1.5, 2))), Coverage(LEFT)], None),
        ([Coverage(ALL, (box(4.2, 0, 5, 2),))], 0),
        ([Coverage(((-1, -1), (5, -1), (5, 3), (2, 1), (-1, 3)))], None),
        ([Coverage(LEFT, kinds=("person",)), Coverage(RIGHT, kinds=("pallet",))], None),
    ],
)
def test_empty_zone_counts_zero_only_if_all_of_it_is_covered(coverages, count):
    assert zone_under(*coverages).count() == count


def test_thin_zone_needs_an_observer_too():
    thin = box(1, 0, 1.05, 2)
    assert zone_under(Coverage(RIGHT), outline=thin).count() is None
    assert zone_under(Coverage(ALL, (LEFT,)), outline=thin).count() is None
    assert zone_under(Coverage(LEFT), outline=thin).count() == 0


def test_unwatched_zone_still_tells_what_is_known_to_be_inside():
    zone = zone_under(Coverage(LEFT), tracks=[track("1-a", 1, 1), track("2-a", 9, 9)])
    assert (zone.count("person"), zone.at_least("person"), zone.at_least("pallet")) == (None, 1, 0)
    assert zone_summary(zone) == {
        "watched": False, "count": None, "at_least": 1, "kinds": {"person": 1}, "objects": ["1-a"],
    }  # fmt: skip


def test_zone_is_watched_only_for_the_kinds_that_its_observers_detect():
    zone = zone_under(Coverage(ALL, kinds=("pallet",)), Coverage(LEFT))
    assert (zone.count(), zone.count("pallet"), zone.count("person")) == (0, 0, None)
    assert zone_summary(zone)["only_kinds"] == ["pallet"]
    assert "only_kinds" not in zone_summary(zone_under(Coverage(ALL)))


def test_kinds_are_found_as_people_write_them():
    covers = Coverage(ALL, kinds=("person",))
    floor = floor_of(layout(press=PRESS), report("a", track("1-a", 1, 1), covers=covers))
    assert floor.zones["press"].count("Person") == 1
    assert floor.is_watched(1, 1, "Person")
    assert not floor.is_watched(1, 1, "pallet")


def test_zones_of_all_devices_are_known_and_the_first_device_wins_a_name():
    floor = floor_of(layout("b", press=LEFT, door=RIGHT), layout("a", press=PRESS))
    assert floor.outlines == {"door": RIGHT, "press": PRESS}
