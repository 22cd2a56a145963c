"""Messages as the node delivers them, for tests of the world."""

from msgspec.structs import replace

from flockmq_agent.contract import messages
from flockmq_agent.contract.messages import TaskSet, encode, encode_reading
from flockmq_agent.contract.payloads.floor import Landmark
from flockmq_broker.topics import contract, topic_names
from flockmq_broker.topics.delivered import Delivered

SITE = "town"
WALL_MS = 1_760_000_000_000
S = 1_000_000_000


def clock(offset_ms=0, logical=0):
    return (WALL_MS + offset_ms) << 16 | logical


def at_ns(stamp):
    """When a device whose clock is right gave a stamp, on the monotonic clock of the one that hears it."""
    return ((stamp >> 16) - WALL_MS + 100) * 1_000_000


def delivered(origin, at, topic, message, **changes):
    """A message as the node delivers it, its rank as the topic contract says."""
    payload = message if isinstance(message, bytes) else encode(message)
    policy = contract.delivery_policy(topic, payload, 0, retained=False)
    made = Delivered(
        origin,
        1,
        at,
        policy.rank,
        topic,
        payload,
        retained=policy.retained,
        rebuild=False,
        published_ns=0
        if any(f"/{each}/" in topic for each in ("sensor", "inference", "link"))
        else at_ns(at),
    )
    return replace(made, **changes)


def obstacle(
    device="j-1", name="o-1", version=1, at=None, state="present", ttl_ms=60_000, distance_m=3.0
):
    topic = topic_names.obstacle_topic(site=SITE, device=device, obstacle=name)
    event = messages.Obstacle(
        kind="stopped",
        state=state,
        approach="n",
        distance_m=distance_m,
        version=version,
        at_ms=WALL_MS,
        ttl_ms=ttl_ms,
    )
    return delivered(device, clock(version) if at is None else at, topic, event)


def hourly(device, number, name="visitors"):
    topic = topic_names.hourly_topic(site=SITE, device=device, name=name)
    counted = messages.Hourly(from_ms=WALL_MS, count=number, noise=10.0)
    return delivered(device, clock(), topic, counted)


def heartbeat(device="j-2", incarnation=1, sequence=1):
    topic = topic_names.heartbeat_topic(site=SITE, device=device)
    message = messages.Heartbeat(
        at_ms=WALL_MS, incarnation=incarnation, uptime_s=1.0, links=2, sequence=sequence
    )
    return delivered(device, clock(sequence), topic, message)


def status(device="j-2", state="up", incarnation=1, refutation=0, at=0, by=None, robot=None):
    topic = topic_names.status_topic(site=SITE, device=device)
    message = messages.Status(
        state=state,
        incarnation=incarnation,
        refutation=refutation,
        at_ms=WALL_MS,
        by=by or device,
        robot=robot,
    )
    return delivered(by or device, clock(at), topic, message)


def model(counter, at=0, name="forecast", origin="op"):
    topic = topic_names.model_topic(site=SITE, name=name)
    manifest = messages.Model(site=SITE, name=name, version=f"1.{counter}", counter=counter)
    message = messages.SignedModel(manifest=manifest)
    return delivered(origin, clock(at), topic, message)


def count(device, replicas, at=0, name="passed"):
    topic = topic_names.count_topic(site=SITE, device=device, name=name)
    return delivered(device, clock(at), topic, messages.Count(replicas=replicas))


def tasks(device, value, at=0, name="patrol"):
    topic = f"flock/v1/{SITE}/task/{device}/{name}"
    return delivered(device, clock(at), topic, to_task_set(value))


def reading(device="j-2", at=0, tick_s=1.0):
    topic = topic_names.sensor_topic(site=SITE, device=device, name="camera")
    message = messages.JunctionReading(
        tick_s=tick_s, phase=0, standing=(1,), vehicles=(2,), speed_mps=(3.0,), at_ms=WALL_MS
    )
    return delivered(device, clock(at), topic, message)


def inference(device="j-2", at=0):
    topic = topic_names.inference_topic(site=SITE, device=device, name="forecaster")
    message = messages.Inference(
        name="forecaster", version="3", tick_s=1.0, horizon_s=30.0, forecast=(4.5,),
        latency_ms=1.0, state_age_ms=0.0, at_ms=WALL_MS,
    )  # fmt: skip
    return delivered(device, clock(at), topic, message)


def measurement(device="j-2", name="pose", at=0, **values):
    topic = topic_names.sensor_topic(site=SITE, device=device, name=name)
    return delivered(device, clock(at), topic, encode_reading(values))


def link(device="j-3", neighbour="j-2", state="down", at=0):
    topic = topic_names.link_topic(site=SITE, device=device, neighbour=neighbour)
    message = messages.Link(state=state, rtt_ms=None, at_ms=WALL_MS)
    return delivered(device, clock(at), topic, message)


def alert(device, name, value, state="on", rule="gas", at=0, by="j-1"):
    topic = topic_names.alert_topic(site=SITE, rule=rule, device=device, name=name)
    message = messages.Alert(
        rule=rule, device=device, name=name, state=state, id=f"{rule}-{at + 1}", value=value, by=by, at_ms=WALL_MS
    )  # fmt: skip
    return delivered(by, clock(at), topic, message)


def resources(device="j-2", at=0, **more):
    topic = topic_names.resources_topic(site=SITE, device=device)
    message = messages.Resources(
        cpu_percent=1.0, rss_mb=2.0, loop_lag_ms=0.0, temperature_c=None, at_ms=WALL_MS, **more
    )
    return delivered(device, clock(at), topic, message)


def model_status(device="j-2"):
    topic = topic_names.model_status_topic(site=SITE, device=device, name="forecast")
    message = messages.ModelStatus(
        name="forecast", version="1", manifest=64 * "b", sha256=64 * "a", state="active", reason="", running="1",
        refused={}, at_ms=WALL_MS,
    )  # fmt: skip
    return delivered(device, clock(), topic, message)


def landmark(name="7-k3x9", at=0):
    topic = topic_names.landmark_topic(site=SITE, object_id=name)
    message = Landmark(frame="hall", kind="pallet", position=(20.0, 20.0), error_m=0.1)
    return delivered("j-2", clock(at), topic, message)


def deletion(of, at):
    return replace(of, payload=b"", clock=clock(at))


def to_task_set(tasks):
    """Return the message for a set. It is always the whole set, since the context also records removals."""
    return TaskSet(
        elements={element: tuple(sorted(dots)) for element, dots in sorted(tasks.elements.items())},
        context=dict(tasks.context),
    )
