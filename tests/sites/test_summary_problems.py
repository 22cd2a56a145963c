"""A site's summary names what needs a person there, also at the gateway that writes it."""

import pytest

from flockmq.agent.messages import Resources
from flockmq.agent.sites.mesh_view import summarise
from flockmq.agent.world.world import World
from flockmq.broker import topic_names
from tests.world.world_inputs import SITE, WALL_MS, S, clock, delivered, heartbeat


@pytest.mark.parametrize("device", ["a", "b"])
def test_dead_sensor_of_any_device_is_named(device):
    world = World(SITE, "a")
    used = Resources(
        cpu_percent=1.0, rss_mb=80.0, loop_lag_ms=0.0, temperature_c=None, at_ms=WALL_MS, sensors={"door": "failed"}
    )  # fmt: skip
    topic = topic_names.resources_topic(site=SITE, device=device)
    world.apply_batch([delivered(device, clock(), topic, used), heartbeat("b")], S)
    assert summarise(world.snapshot(), S, WALL_MS).problems == (f"{device}: door is silent",)
