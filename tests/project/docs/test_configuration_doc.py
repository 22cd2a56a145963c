"""docs/configuration.md shows every key of device.toml, and its example is valid."""

import re
import tomllib
from typing import get_args

from flockmq_agent.apps.traffic.sensor import TraceOptions
from flockmq_agent.core.config.device_config import Config, load
from flockmq_agent.core.config.tables.brokers import CrossingConfig
from flockmq_agent.core.config.tables.rules import CommandConfig
from flockmq_agent.sensors.camera import sensor as camera
from flockmq_broker.server.links.topology import TopologyKind
from tests.support.paths import ROOT

DOCS = ROOT / "docs"
PAGE = (DOCS / "configuration.md").read_text()
SMALL, TABLES = (
    re.findall(r"```toml\n(.*?)```", part, re.DOTALL) for part in PAGE.split("\n## All keys\n")
)
TOML = "\n".join(TABLES)
OTHER_WAYS = re.sub(
    r"^# (teacher|gate|below|equals|silent_s|sites) =", r"\1 =", TOML, flags=re.MULTILINE
)
"""The same with the keys that exclude others."""


def test_page_begins_with_the_smallest_file(tmp_path):
    path = tmp_path / "device.toml"
    assert SMALL[0] == 'device = "lot-1"\n'
    for text in SMALL:
        path.write_text(text)
        load(path)


def test_page_shows_every_key_and_its_example_is_valid(tmp_path):
    path = tmp_path / "device.toml"
    path.write_text(TOML)
    config = load(path)
    shown = tomllib.loads(OTHER_WAYS)
    assert set(shown) == set(Config.__struct_fields__)
    repeated = ("neighbour", "hub", "bridge", "sensor", "rule", "command", "hourly")
    for table in set(shown) - {"device", "site", "state", *repeated}:
        assert set(shown[table]) == set(getattr(config, table).__struct_encode_fields__)
    for table in repeated:
        assert set().union(*shown[table]) == set(getattr(config, table)[0].__struct_encode_fields__)
    assert set(shown["rule"][0]["publish"][0]) == set(CommandConfig.__struct_fields__)
    assert set(shown["bridge"][0]["out"][0]) == set(CrossingConfig.__struct_fields__)
    assert set(shown["bridge"][0]["in"][0]) == {"filter", "qos"}


def first_column(heading, page="configuration.md"):
    table = (
        (DOCS / page).read_text().partition(heading)[2].partition("\n\n")[2].partition("\n\n")[0]
    )
    return re.findall(r"^\| `(\w+)` \|", table, re.MULTILINE)


def test_page_shows_every_option_of_the_trace():
    assert first_column("Options of the recorded trace", "developers/forecaster.md") == list(
        TraceOptions.__struct_fields__
    )


def test_page_shows_every_option_of_a_camera():
    assert first_column("Options of a camera", "reference/camera.md") == list(
        camera.Options.__struct_fields__
    )


def test_page_shows_every_kind_of_topology():
    assert first_column("The kinds of topology") == list(get_args(TopologyKind))
