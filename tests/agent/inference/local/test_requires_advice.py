"""Which settings get the advice to write `requires` in `[model]`, and which entries are refused."""

import pytest

from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.core.config.device_config import load
from flockmq_agent.inference.local.requires_advice import advise_requires

PERSON = "floor/map/nearest.person.distance_m"
COMMAND = {"topic": "speed", "fallback": 0}
CAMERA = {"source": 0, "model": "coco.tflite", "kinds": ["Person"]}
EARLIER_FACTORY = "flockmq_agent.sensors.camera.sensor:make"


def advice(source=PERSON, requires=(), camera=None, floor=None, **tables):
    settings = {
        "device": "r1",
        "floor": {"pose": "pose"} | (floor or {}),
        "sensor": [{"name": "front"} | CAMERA | (camera or {})],
        "model": {"name": "drive", "inputs": {"x": source}, "requires": requires},
    }
    return advise_requires(load(settings | tables))


@pytest.mark.parametrize(
    "keys",
    [
        {},
        {"camera": {"kinds": []}},
        {"source": {"nearest": 2}},
        {"source": "sensor/{device}/front/person"},
        {"source": "max(sensor/+/front/person)"},
        {
            "camera": {"kinds": ["man"]},
            "floor": {"observers": {"front": {"rename": {"man": "person"}}}},
        },
        {"command": [COMMAND]},
        {"sensor": [{"name": "front", "factory": EARLIER_FACTORY, "options": CAMERA}]},
    ],
)
def test_moving_device_whose_camera_feeds_its_model_is_advised(keys):
    (only,) = advice(**keys)
    assert 'requires = ["{device}/front"] in [model]' in only.do


@pytest.mark.parametrize("other", [CAMERA, {"scan": {"topic": "lidar"}}])
def test_whole_device_requires_none_of_two_observers(other):
    sensors = [{"name": "front"} | CAMERA, {"name": "rear"} | other]
    assert '"{device}/front"' in advice(requires=["{device}"], sensor=sensors)[0].do


def test_advice_keeps_the_other_entries():
    assert '["gate", "{device}/front"]' in advice(requires=["gate"])[0].do


@pytest.mark.parametrize(
    "keys",
    [
        {"requires": ["{device}/front"]},
        {"requires": ["r1"]},
        {"floor": {"pose": [0, 0, 0]}},
        {"source": "floor/map/nearest.rock.distance_m"},
        {"source": "count/samples"},
        {"source": "no path"},
        {"command": [COMMAND | {"requires": ["{device}/front"]}]},
    ],
)
def test_other_devices_get_no_advice(keys):
    assert advice(**keys) == []


@pytest.mark.parametrize(
    "requires", [["{rover}/front"], [""], ["r1/"], ["sensor/r1/front"], [1], "r1"]
)
def test_entry_of_the_wrong_form_is_refused(requires):
    with pytest.raises(ConfigError, match="requires"):
        advice(requires=requires)
