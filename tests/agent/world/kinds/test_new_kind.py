"""A kind of shared state appears in the world's report, on the command line and on the page without further code."""

import io

import msgspec
import pytest
from rich.console import Console

from flockmq.cli.commands.status.world import read_world, render
from flockmq.features.http.page.fleet_view import FleetView
from flockmq_agent.world.kinds.base import SharedKind
from flockmq_agent.world.kinds.registry import NAMED_KINDS
from flockmq_agent.world.reducer import World
from flockmq_agent.world.snapshot import Snapshot
from flockmq_agent.world.summaries.current_values import world_report


class WithMaxima(Snapshot, frozen=True):
    maxima: dict


@pytest.fixture
def snapshot(monkeypatch):
    monkeypatch.setitem(NAMED_KINDS, "max", SharedKind("max", {}, field="maxima"))
    return WithMaxima(**msgspec.structs.asdict(World("mars", "a").snapshot()), maxima={"depth": 7})


def test_command_line_prints_a_new_kind(snapshot):
    console = Console(file=io.StringIO())
    render(read_world("a", msgspec.json.encode(world_report(snapshot, 0))), console)
    assert "max depth: 7" in console.file.getvalue()


def test_page_gets_a_new_kind(snapshot):
    view = FleetView()
    list(view.update(snapshot, 0, 0))
    assert view.everything()["shared"] == {"max/depth": 7}
