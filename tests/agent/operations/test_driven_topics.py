"""A model drives its results, and whatever the device's settings derive from them."""

import pytest

from flockmq_agent.core.config.device_config import load
from flockmq_agent.operations.driven_topics import driven_topics, reads_any

SETTINGS = """
device = "r1"
[model]
name = "drive"
inputs.person_m = "floor/map/nearest.distance_m"
inputs.slip = "inference/r1/grip/outputs.slip"
[share]
models = ["grip", "birds"]
[floor]
pose = [0, 0, 0]
[[sensor]]
name = "front"
source = 0
detector = "detect"
[[command]]
topic = "local/{device}/speed"
fallback = 0
[[command]]
topic = "local/brake"
fallback = 1
input = "floor/map/nearest.distance_m"
curve = [[0, 1], [2, 0]]
[[rule]]
name = "siren"
when = "retained/lamps/r1"
equals = "ON"
publish = [{ topic = "siren", on = "ON" }]
[[rule]]
name = "fast"
when = "max(inference/+/drive/outputs.speed)"
above = 1
publish = [{ topic = "lamps/{device}", on = "ON", retain = true }]
[[rule]]
name = "hot"
when = "sensor/r1/motor/celsius"
above = 80
publish = [{ topic = "fan", on = "ON" }]
[[hourly]]
name = "visitors"
count = "sensor/r1/front/person"
"""
SITE = "flock/v1/home"
UPSTREAM = {"drive", "detect", "grip"}


@pytest.mark.parametrize(
    ("topic_filter", "models"),
    [
        *((every, {*UPSTREAM, "birds"}) for every in ("#", "flock/+/+/inference/#", "local/flockmq/world")),
        (f"{SITE}/inference/r1/drive", UPSTREAM),
        (f"{SITE}/inference/+/birds", {"birds"}),
        ("local/r1/speed", UPSTREAM),
        (f"{SITE}/alert/fast/#", UPSTREAM),
        ("lamps/r1", UPSTREAM),
        ("siren", UPSTREAM),
        ("local/brake", {"detect"}),
        (f"{SITE}/sensor/r1/+", {"detect"}),
        (f"{SITE}/hourly/#", {"detect"}),
        ("local/flockmq/obstacles", {"detect"}),
        ("local/flockmq/floor/map", {"detect"}),
        *((other, set()) for other in ("fan", "local/r2/speed", "local/flockmq/device", "+/+/count/+")),
        *((f"{SITE}/{other}", set()) for other in ("alert/hot/#", "sensor/r1/motor", "model-status/#")),
    ],
)  # fmt: skip
def test_subscription_depends_on_the_models_that_reach_it(tmp_path, topic_filter, models):
    (path := tmp_path / "device.toml").write_text(SETTINGS)
    config = load(path)
    assert models == {
        model
        for model in (*UPSTREAM, "birds")
        if reads_any([topic_filter], driven_topics(config, model))
    }
