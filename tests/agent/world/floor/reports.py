"""Messages about a floor as the node delivers them, and a world that has received some."""

from flockmq_agent.contract.payloads.floor import FloorLayout, Landmark, Track, TrackReport
from flockmq_agent.world.reducer import World
from tests.agent.world.world_inputs import SITE, S, clock, delivered

NOW_NS = 100 * S
FRAME = "hall"


def track(object_id, x, y, kind="person", state="seen", velocity=(0, 0), error_m=0.15):
    return Track(object_id, kind, (x, y), velocity, (error_m**2, 0, error_m**2, 0.1), state)


def report(device, *tracks, sensor="sensor", at=0, published_ns=NOW_NS, **fields):
    fields = {"frame": FRAME, "ttl_ms": 2_500, "period_ms": 200, **fields}
    topic, message = (
        f"flock/v1/{SITE}/tracks/{device}/{sensor}",
        TrackReport(tracks=tracks, **fields),
    )
    return delivered(device, clock(at), topic, message, published_ns=published_ns)


def landmark(object_id, x, y, device="a", at=0):
    message = Landmark(FRAME, "pallet", (x, y), 0.1)
    return delivered(device, clock(at), f"flock/v1/{SITE}/landmark/{object_id}", message)


def layout(device="a", pose=None, **zones):
    message = FloorLayout(frame=FRAME, zones=zones, pose=pose)
    return delivered(device, clock(), f"flock/v1/{SITE}/floor/{device}/{FRAME}", message)


def world_of(*messages):
    world = World(SITE, "reader")
    world.apply_batch(messages, NOW_NS)
    return world


def floor_of(*messages):
    return world_of(*messages).floor(FRAME)
