"""A site's summary names what needs a person there, also at the gateway that writes it."""

from types import SimpleNamespace

import pytest

from flockmq.features.sites.gateway import mesh_view
from flockmq.features.sites.gateway.mesh_view import MeshView, summarise
from flockmq_agent.contract.messages import Resources
from flockmq_agent.core.problems.problem_list import ProblemList
from flockmq_agent.world.reducer import World
from flockmq_broker.topics import topic_names
from tests.agent.world.world_inputs import SITE, WALL_MS, S, clock, delivered, heartbeat


@pytest.mark.parametrize("device", ["a", "b"])
def test_dead_sensor_of_any_device_is_named(device):
    world = World(SITE, "a")
    used = Resources(
        cpu_percent=1.0, rss_mb=80.0, loop_lag_ms=0.0, temperature_c=None, at_ms=WALL_MS, sensors={"door": "failed"}
    )  # fmt: skip
    topic = topic_names.resources_topic(site=SITE, device=device)
    world.apply_batch([delivered(device, clock(), topic, used), heartbeat("b")], S)
    summary = summarise(world.snapshot(), S, WALL_MS, ProblemList())
    assert summary.problems == (f"{device}: door is silent",)


def test_processor_that_stays_hot_is_named(monkeypatch):
    world, local_device = World(SITE, "a"), SimpleNamespace(site=SITE, now_ms=lambda: WALL_MS)
    used = Resources(
        cpu_percent=1.0, rss_mb=80.0, loop_lag_ms=0.0, temperature_c=85.0, at_ms=WALL_MS
    )
    topic = topic_names.resources_topic(site=SITE, device="a")
    world.apply_batch([delivered("a", clock(), topic, used)], S)
    view, times_ns = MeshView(local_device, world, frozenset), iter([S, 61 * S])
    monkeypatch.setattr(mesh_view, "time", SimpleNamespace(monotonic_ns=lambda: next(times_ns)))
    assert view.summary().problems == ()
    assert view.summary().problems == ("a: the CPU is too hot and is being throttled",)


def test_view_tells_known_and_revoked_devices_from_strangers():
    world = World(SITE, "a")
    world.apply_batch([heartbeat("b")], S)
    view = MeshView(SimpleNamespace(site=SITE), world, lambda: frozenset({"c"}))
    assert [(view.knows(name), view.is_revoked(name)) for name in "bcd"] == [
        (True, False),
        (False, True),
        (False, False),
    ]
