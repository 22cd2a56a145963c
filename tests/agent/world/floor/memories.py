"""A robot's memory of lost objects, which hears made-up reports."""

from msgspec.structs import replace

from flockmq_agent.contract.payloads.floor import Coverage, TrackReport
from flockmq_agent.world.floor.index import Patch
from flockmq_agent.world.floor.lost import LostObjects, Remembered
from flockmq_agent.world.floor.observing import POSE_REPORT, Observing
from tests.agent.world.floor_messages import HALL, thing
from tests.features.floor_tracker.simulation import box

X, Y = 7.1, -4.1
PERSON, WALKER = thing(1, X, Y), thing(1, X, Y, vx=1)
NOMINAL = replace(HALL, is_nominal=True)
HELD, POSSIBLY_OCCUPIED, GONE = "held", "possibly occupied", "gone"


def east_of(gap_m):
    return Coverage(box(X + gap_m, -9, 20, -2))


class Memory(LostObjects):
    """The lost objects of `robot`, with a clock that each report advances. The devices `robot` and `r2` drive."""

    def __init__(self, miss_ns=0, age_ns=0):
        super().__init__("robot", self, miss_ns, age_ns)
        self.now_ns, self.near_m = 10**10, 99
        for device in ("robot", "r2"):
            self.hear(f"{device}/{POSE_REPORT}", covers=None)

    def takes(self, observed):
        return observed.track.kind != "dust"

    def is_near(self, _, place):
        return place[0] < self.near_m

    def depth_m(self, _frame, _place):
        return 0

    @property
    def state(self):
        held, possibly_occupied = self.by_frame().get("hall", Remembered())
        return HELD if held else POSSIBLY_OCCUPIED if possibly_occupied else GONE

    def hear(self, name, *tracks, times=1, step_ms=100, **fields):
        fields = {"frame": "hall", "ttl_ms": 9_000, "period_ms": 200, "covers": HALL} | fields
        if name.endswith(POSE_REPORT):
            fields["fields"] = {"battery": 80.0}
        for _ in range(times):
            self.now_ns += step_ms * 10**6
            report = TrackReport(tracks=tracks, **fields)
            observer = Observing(*name.partition("/")[::2], report, self.now_ns)
            self.patch = self.on_report(observer, Patch.of_report(observer))
        return self.state

    def wait(self, seconds):
        return self.hear("upstairs", frame="yard", step_ms=round(seconds * 1_000))

    def lose(self, times=4, track=PERSON):
        self.hear("camera", track, times=times)
        self.on_silence("camera")
        return self

    def drive_past(self, track, name="r2"):
        self.hear(name, track, times=4)
        self.hear(name, covers=east_of(3))
        return self
