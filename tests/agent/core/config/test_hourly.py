"""`[[hourly]]` of device.toml, and how mistakes in it are explained."""

import pytest

from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.core.config.device_config import load
from tests.agent.core.config.device_toml import written

VISITORS = {"name": '"visitors"', "count": '"sensor/+/door/lines.entry.in"'}


def device_toml(tmp_path, *tables):
    lines = ['device = "shop"']
    for table in tables:
        lines += ["[[hourly]]", *(f"{key} = {value}" for key, value in table.items())]
    return written(tmp_path, "\n".join(lines))


def test_name_and_count_are_enough(tmp_path):
    (hourly,) = load(device_toml(tmp_path, VISITORS)).hourly
    assert (hourly.epsilon, hourly.times, hourly.each, round(hourly.noise)) == (1, 10, False, 10)


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"epsilon": "1e-9"}, r"visitors: epsilon is so small .* write 1e-05 or more"),
        ({"epsilon": "0"}, '"epsilon"'),
        ({"epsilon": "nan"}, "hourly.epsilon is nan"),
        ({"epsilon": "11"}, '"epsilon"'),
        ({"times": "0"}, '"times"'),
        ({"count": '"visitors"'}, "count: visitors begins with"),
        ({"count": '"resources/+/cpu_percent"'}, "neither a reading nor a count"),
        ({"count": '"sensor/bank/door/passed"'}, "reading of bank; put this table on that device"),
        ({"count": '"count/+"'}, r"does not work with \+"),
        ({"count": '"count/entry"', "each": "true"}, "does not work with each"),
        ({"counts": "1"}, 'unknown key "counts"'),
    ],
)
def test_mistakes_are_explained(tmp_path, changes, reason):
    with pytest.raises(ConfigError, match=reason):
        load(device_toml(tmp_path, VISITORS | changes))


def test_names_differ_and_there_are_at_most_a_hundred(tmp_path):
    with pytest.raises(ConfigError, match="visitors is configured twice"):
        load(device_toml(tmp_path, VISITORS, VISITORS))
    many = [VISITORS | {"name": f'"n-{number}"'} for number in range(101)]
    assert len(load(device_toml(tmp_path, *many[1:])).hourly) == 100
    with pytest.raises(ConfigError, match='"hourly"'):
        load(device_toml(tmp_path, *many))
