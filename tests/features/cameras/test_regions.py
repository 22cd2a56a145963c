"""Objects in zones, and those that cross lines, from simulated detections."""

from random import Random

import pytest

from flockmq.features.cameras.detection.detections import Detection
from flockmq.features.cameras.tracking.regions import Regions
from flockmq.features.cameras.tracking.tracker import Tracker

FRAME_NS = 200_000_000
DOOR = {"door": ((0.1, 0.5), (0.9, 0.5))}
"""From left to right, so people who come nearer, downwards in the picture, come in."""
PERSON = (0.12, 0.34)
"""Width and height."""
TILL = {"till": ((0.5, 0.5), (1.0, 0.5), (1.0, 1.0), (0.5, 1.0))}


class Scene:
    """A camera that sees people at known places."""

    def __init__(self, zones=None, lines=None):
        self.tracker = Tracker(0.3, 3, 2_000_000_000)
        self.regions = Regions(zones or {}, lines or {})
        self.now_ns = 0
        self.crossed = []
        self.tracks = []

    def see(self, *feet, size=PERSON):
        """Detect people whose feet are at (x, y)."""
        self.now_ns += FRAME_NS
        width, height = size
        found = [
            Detection("person", 0.9, (y - height, x - width / 2, y, x + width / 2)) for x, y in feet
        ]
        self.tracks = self.tracker.see(found, self.now_ns)
        crossed = self.regions.see(self.tracker.tracks, self.now_ns)
        self.crossed += [(each.line, each.direction) for each in crossed]

    def skip(self):
        """Get no frame."""
        self.now_ns += FRAME_NS

    def leave(self):
        """See nobody until all are forgotten."""
        for _ in range(12):
            self.see()


def walk(start, end, frames):
    """Return the places of someone who walks straight."""
    return [
        tuple(a + (b - a) * step / (frames - 1) for a, b in zip(start, end, strict=True))
        for step in range(frames)
    ]


def test_zone_that_ends_with_the_picture_has_people_whose_feet_are_cut_off():
    scene = Scene(zones=TILL)
    for _ in range(3):
        scene.see((0.75, 1.0))
    (person,) = scene.tracks
    assert scene.regions.zones_of(person) == ("till",)


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("missing", ["frame", "detection"])
def test_hundred_crossings_with_every_tenth_frame_missing_are_hundred(missing):
    """They walk at up to 1.2 metres a second, and are visible for 0.7 m behind the line."""
    random, scene, frame = Random(1), Scene(lines=DOOR), 0
    expected = []
    for _ in range(100):
        comes_in = random.random() < 0.5
        x = random.uniform(0.25, 0.75)
        way = walk((x, 0.36), (x + random.uniform(-0.1, 0.1), 0.95), random.randint(14, 30))
        for place in way if comes_in else way[::-1]:
            frame += 1
            if frame % 10:
                scene.see(place)
            elif missing == "frame":
                scene.skip()
            else:
                scene.see()
        scene.leave()
        expected.append(("door", 1 if comes_in else -1))
    assert scene.crossed == expected


@pytest.mark.slow
@pytest.mark.parametrize(("before", "behind"), [(6, 1), (6, 2), (2, 1), (1, 2), (1, 6)])
def test_who_is_seen_for_a_moment_on_one_side_is_counted(before, behind):
    random, scene = Random(3), Scene(lines=DOOR)
    expected = []
    for _ in range(100):
        way, step = random.choice((1, -1)), random.uniform(0.07, 0.1)
        start = 0.5 - way * step * (before - 0.5)
        for number in range(before + behind):
            scene.see((0.5, start + way * step * number))
        scene.leave()
        expected.append(("door", way))
    assert scene.crossed == expected


@pytest.mark.parametrize("size", [PERSON, (0.05, 0.15)])
def test_person_who_walks_past_at_five_frames_a_second_is_one(size):
    """From frame to frame the boxes overlap by a quarter."""
    scene, step = Scene(lines={"way": ((0.5, 0.1), (0.5, 1.0))}), 0.6 * size[0]
    for number in range(int(0.8 / step)):
        scene.see((0.1 + number * step, 0.8), size=size)
    assert [track.id for track in scene.tracks] == ["seen-1"]
    assert scene.crossed == [("way", -1)]


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize(
    "places",
    [
        lambda random: 0.5 + random.choice((-0.02, 0.02)),
        lambda random: 0.5 + random.uniform(-0.03, 0.03),
        lambda random: 0.5 + random.gauss(0, 0.01),
    ],
)
def test_object_that_flickers_over_a_line_is_not_counted(places):
    random, scene = Random(2), Scene(lines=DOOR)
    sides, changes = None, 0
    while changes < 1_000:
        y = places(random)
        changes += sides is not None and (y > 0.5) != sides
        sides = y > 0.5
        scene.see((0.5, y))
    scene.leave()
    assert scene.crossed == []


@pytest.mark.slow
def test_box_that_jumps_over_a_line_and_back_is_not_counted():
    scene = Scene(lines=DOOR)
    for number in range(2_000):
        scene.see((0.5, 0.56 if number % 2 else 0.45))
    scene.leave()
    assert scene.crossed == []


def test_who_turns_around_on_the_line_is_not_counted():
    scene = Scene(lines=DOOR)
    for place in [*walk((0.5, 0.36), (0.5, 0.52), 8), *walk((0.5, 0.52), (0.5, 0.36), 8)]:
        scene.see(place)
    assert scene.crossed == []


def test_way_around_the_end_of_a_line_is_no_crossing():
    scene = Scene(lines={"short": ((0.3, 0.5), (0.6, 0.5))})
    for place in walk((0.8, 0.36), (0.8, 0.9), 12):
        scene.see(place)
    assert scene.crossed == []


def test_two_people_who_pass_each_other_are_counted_both():
    scene = Scene(lines=DOOR)
    ins, outs = walk((0.42, 0.36), (0.42, 0.95), 14), walk((0.58, 0.95), (0.58, 0.36), 14)
    for pair in zip(ins, outs, strict=True):
        scene.see(*pair)
    assert sorted(scene.crossed) == [("door", -1), ("door", 1)]


def test_line_with_a_corner_counts_once():
    scene = Scene(lines={"corner": ((0.2, 0.5), (0.5, 0.5), (0.5, 0.9))})
    for place in walk((0.3, 0.36), (0.3, 0.85), 12):
        scene.see(place)
    assert scene.crossed == [("corner", 1)]


def test_zone_counts_who_stays_three_frames():
    scene = Scene(zones=TILL)

    def count():
        return scene.regions.counts(scene.tracks)["till"]["person"]

    seen = []
    for place in [(0.47, 0.8)] * 4 + [(0.52, 0.8)] + [(0.47, 0.8)] * 3 + [(0.55, 0.8)] * 4:
        scene.see(place)
        seen.append(count())
    assert seen == [0] * 10 + [1, 1]
    (track,) = scene.tracks
    assert scene.regions.zones_of(track) == ("till",)
    scene.see()  # hidden for a moment
    assert count() == 1
    scene.leave()
    assert count() == 0
