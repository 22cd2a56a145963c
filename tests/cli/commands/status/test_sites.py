"""`flockmq status --sites`, and the keys of `[[bridge]]` for it."""

import io
import json

import pytest
from rich.console import Console

from flockmq.cli.commands.status.sites import render, sites
from flockmq.cli.connection.connect import Target
from flockmq.features.sites.messages import SiteSummary
from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.core.config.device_config import load
from tests.broker.optional.bridge.brokers import foreign, needs_mosquitto
from tests.features.sites.fleets import site
from tests.support.waiting import until


@pytest.mark.slow
@needs_mosquitto
async def test_all_sites_are_shown_with_their_devices(tmp_path, capsys):
    shown = []
    async with (
        foreign("mosquitto", tmp_path) as broker,
        site(tmp_path, "north", ["n-1"], ["n-2"], port=broker.port) as north,
        site(tmp_path, "south", ["s-1"], port=broker.port) as south,
    ):
        for devices in (north, south):
            gateway = next(iter(devices.values()))
            await until(
                lambda at=gateway: at.report()["bridges"][0]["state"] == "active",
                "an active gateway",
            )
        node = north["n-2"].node
        port = node.port
        await sites(Target("127.0.0.1", port), as_json=True)
        shown.append(json.loads(capsys.readouterr().out))
        wanted = "flock/v1/north/wanted/n-2"
        await until(lambda: not node.retained_value(wanted), "the client's end")
        await broker.kill()
        await sites(Target("127.0.0.1", port), as_json=True)
        shown.append(json.loads(capsys.readouterr().out))
    for found in shown:
        assert {name: (each["by"], each["away"]) for name, each in found.items()} == {
            "north": ("n-1", False),
            "south": ("s-1", False),
        }


def test_site_that_is_silent_is_away():
    out = io.StringIO()
    found = {
        "north": SiteSummary(
            "n-1", 1_000_000, {"up": 4, "lost": 1}, ("n-3",), problems=("n-2: [x]",)
        ),
        "south": SiteSummary("s-1", 0, models={"forecaster": {"2": 3}}),
    }
    render(found, Console(file=out, width=200), now_ms=1_100_000)
    north, south, problem = out.getvalue().splitlines()[1:]
    assert north.split() == ["north", "there", "4", "of", "5", "up", "n-3", "0"]
    assert "lost since" in south
    assert "forecaster 2 on 3" in south
    assert problem.strip() == "north: n-2: [x]"


@pytest.mark.parametrize(
    ("lines", "reason"),
    [
        ('sites = true\nin = [{filter = "a"}]', "use another [[bridge]] for those"),
        ("sites = true\nmbit_s = 0", "mbit_s"),
        ("sites = true\n[[bridge]]\nname = 'b'\nhost = 'b'\nsites = true", "keep one"),
        ("host = 'localhost'\nsites = true\n[tls]\nidentity = 'x'", "itself (port in [tls])"),
    ],
)
def test_wrong_settings_are_explained(tmp_path, lines, reason):
    path = tmp_path / "device.toml"
    host = "" if "localhost" in lines else "host = 'x'\n"
    path.write_text(f"device = 'a'\n[[bridge]]\nname = 'backbone'\n{host}{lines}\n")
    with pytest.raises(ConfigError) as error:
        load(path)
    assert reason in str(error.value)


@pytest.mark.parametrize("name", ["all", "operator", "viewer"])
def test_name_with_another_meaning_is_refused_for_a_site_that_joins_others(tmp_path, name):
    path = tmp_path / "device.toml"
    path.write_text(f"device = 'a'\nsite = '{name}'\n")
    assert load(path).site == name
    path.write_text(f"{path.read_text()}[[bridge]]\nname = 'b'\nhost = 'b'\nsites = true\n")
    with pytest.raises(ConfigError, match=f"site {name} cannot be joined with others"):
        load(path)
