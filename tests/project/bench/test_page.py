"""The benchmark page: its tables are updated from results, and `make bench` runs all that the pages quote."""

import json
import re
from itertools import pairwise

import pytest

from bench import page
from bench.__main__ import NAMES, REPLAYS
from bench.common.targets import verdict
from tests.support.paths import ROOT

LIST = """\
Before.

| figure | measured | source |
|---|---:|---|
| time | 1 | heal `converged_ms` |
| of a system | 1 | heal `ten devices` `lost` |
| of another benchmark | 1 | rules `converged_ms` |

From `heal` (0.1.0, loop 5 ms) and `rules` (0.1.0, loop 5 ms).
"""
GRID = """\
| `heal` | a | the other, `b` |
|---|---:|---:|
| median, `p50_ms` | 1 | 2 |

From `heal` (0.1.0, loop 5 ms).
"""
TURNED_GRID = """\
| `heal` | median, `p50_ms` |
|---|---:|
| a | 1 |
| the other, `b` | 2 |

From `heal` (0.1.0, loop 5 ms).
"""
TEN = {"ten devices": {"lost": 0}}


@pytest.fixture
def update(tmp_path, monkeypatch):
    def update(old, ratios=(), systems=(), problems=()):
        machine = {"flockmq": "0.7.0", "load_before": 0.21, "million_rounds_ms": 9.2}
        figures = {"ratios": dict(ratios), "systems": dict(systems), "problems": problems}
        (tmp_path / "heal.json").write_text(
            json.dumps({"name": "heal", "machine": machine} | figures)
        )
        (tmp_path / "failed.json").touch()
        monkeypatch.setattr(page, "PAGE", tmp_path / "page.md")
        monkeypatch.setattr("sys.argv", ["page", *map(str, tmp_path.glob("*.json"))])
        page.PAGE.write_text(old)
        assert page.main() == 0
        return page.PAGE.read_text()

    return update


def test_result_replaces_its_own_rows_and_says_where_they_come_from(update):
    assert update(LIST, {"converged_ms": 2_000.0}, TEN).splitlines()[4:] == [
        "| time | 2,000 | heal `converged_ms` |",
        "| of a system | 0 | heal `ten devices` `lost` |",
        "| of another benchmark | 1 | rules `converged_ms` |",
        "",
        "From `heal` (0.7.0, loop 9 ms) and `rules` (0.1.0, loop 5 ms).",
    ]


@pytest.mark.parametrize("grid", [GRID, TURNED_GRID])
def test_grid_has_its_systems_in_columns_or_in_rows(update, grid):
    new = grid.replace("| 1 |", "| - |").replace("| 2 |", "| 7.5 |")
    new = new.replace("0.1.0, loop 5", "0.7.0, loop 9")
    assert update(grid, systems={"b": {"p50_ms": 7.5}, "a": {"other": 3}}) == new


@pytest.mark.parametrize(
    ("old", "ratios", "systems"),
    [
        (LIST, {"converged_ms": None}, TEN),
        (LIST, {"converged_ms": 5}, {}),
        (GRID, {}, {"b": {"p50_ms": 7.5}}),
        (GRID, {}, {"b": {"p50_ms": 7.5}, "a": {"packets_s": "needs root"}}),
    ],
)
def test_table_stays_as_it_is_if_a_figure_was_not_measured(update, capsys, old, ratios, systems):
    assert update(old, ratios, systems) == old
    assert "heal: a table is not updated" in capsys.readouterr().out


def test_run_with_a_problem_changes_nothing(update, capsys):
    assert update(LIST, {"converged_ms": 5}, TEN, ["3 updates lost"]) == LIST
    assert capsys.readouterr().out == "heal: 3 updates lost\n"


def test_missed_target_is_named_also_without_a_row(update, capsys):
    update(LIST, {"converged_ms": 5, "bytes_over_missing": 2}, TEN)
    (line,) = capsys.readouterr().out.splitlines()
    assert line.endswith("(bytes sent over bytes missing) is 2; at most 1.3: missed")


def test_ratio_without_a_value_is_neither_met_nor_missed():
    assert verdict("heal", "converged_ms", None) == "at most 1,000"
    assert verdict("heal", "unknown", 1.0) == ""


def test_each_table_says_where_its_figures_come_from():
    paragraphs = page.PAGE.read_text().split("\n\n")
    for paragraph, following in pairwise(paragraphs):
        if paragraph.startswith("|"):
            assert following.startswith("From "), paragraph
        for cell in page.cells_of(paragraph):
            assert re.search(page.origin_pattern(cell.benchmark), following), cell


def quoted_benchmarks():
    """Return the benchmarks that a page names, as a command or as the origin of a table."""
    pages = [ROOT / "README.md", *ROOT.glob("docs/**/*.md")]
    commands = re.findall(r"python -m bench\s+(\w+)", "".join(each.read_text() for each in pages))
    return {*commands, *re.findall(page.origin_pattern(r"(\w+)"), page.PAGE.read_text())}


def test_every_benchmark_is_quoted_by_a_page():
    assert quoted_benchmarks() == {*NAMES, *REPLAYS}


def test_make_bench_runs_all_that_the_pages_quote():
    makefile = (ROOT / "Makefile").read_text().replace("\\\n", "")
    plain, replays = (
        set(re.search(rf"(?m)^{variable} := (.*)", makefile)[1].split())
        for variable in ("BENCHMARKS", "REPLAYS")
    )
    assert plain | replays == quoted_benchmarks()
    assert replays == set(REPLAYS)
