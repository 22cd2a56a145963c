"""Messages that put objects, observers, zones and poses on the floor `hall`."""

import itertools

from flockmq_agent.contract.payloads.floor import Coverage, FloorLayout, Track, TrackReport
from flockmq_agent.world.floor.observing import POSE_REPORT
from flockmq_broker.topics import topic_names
from tests.agent.world.world_inputs import SITE, clock, delivered

PRESS = ((3, 1), (5, 1), (5, 3), (3, 3))
HALL = Coverage(((-50, -50), (50, -50), (50, 50), (-50, 50)))
_AT = itertools.count(1)


def thing(number, x, y, vx=0.0, vy=0.0, kind="person"):
    return Track(f"{number}-a", kind, (x, y), (vx, vy), (0.04, 0.0, 0.04, 0.1))


def scan(*tracks, device="camera", sensor="door", covers=HALL, ttl_ms=1_000, **fields):
    if sensor == POSE_REPORT:
        fields = {"fields": {"battery": 80.0}} | fields
    report = TrackReport(
        frame="hall", ttl_ms=ttl_ms, period_ms=100, tracks=tracks, covers=covers, **fields
    )
    topic = topic_names.tracks_topic(site=SITE, device=device, sensor=sensor)
    return delivered(device, clock(next(_AT)), topic, report, published_ns=0)


def pose(x, y, heading=0.0, device="robot"):
    return scan(device=device, sensor=POSE_REPORT, covers=None, ttl_ms=2_000, pose=(x, y, heading))


def layout(device="camera", fixed=None):
    topic = topic_names.floor_topic(site=SITE, device=device, name="hall")
    value = FloorLayout(frame="hall", zones={"press": PRESS}, pose=fixed)
    return delivered(device, clock(next(_AT)), topic, value)
