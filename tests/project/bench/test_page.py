"""The benchmark page: its tables are updated from results, and the text around them stays."""

import json
import re

import pytest

from bench import page
from bench.__main__ import NAMES
from bench.common.targets import verdict

OLD = """\
Before.
| heal `converged_ms` | time | 1 | 0.1.0 | at most 1,000: met |
| heal `other` | without a target | 1 | 0.1.0 |
| slow `other` | of another benchmark | 1 | 0.1.0 |
"""
TABLE = "| `heal`, taken with 0.1.0 | a | b |\n|---|---:|---:|\n| `p50_ms`: median | 1 | 2 |\n\nAfter.\n"


@pytest.fixture
def update(tmp_path, monkeypatch):
    def update(ratios, problems=(), systems=None, old=OLD):
        machine = {"flockmq": "0.7.0", "load_before": 0.21, "million_rounds_ms": 9.2}
        result = {"name": "heal", "machine": machine, "ratios": ratios, "problems": problems}
        (tmp_path / "heal.json").write_text(json.dumps(result | {"systems": systems}))
        (tmp_path / "failed.json").touch()
        monkeypatch.setattr(page, "PAGE", tmp_path / "page.md")
        monkeypatch.setattr("sys.argv", ["page", *map(str, tmp_path.glob("*.json"))])
        page.PAGE.write_text(old)
        assert page.main() == 0
        return page.PAGE.read_text()

    return update


def test_results_replace_their_own_rows_only(update):
    assert update({"converged_ms": 2_000.0, "other": 1.25}).splitlines() == [
        "Before.",
        "| heal `converged_ms` | time | 2,000 | 0.7.0, load 0.2, loop 9 ms | at most 1,000: missed |",
        "| heal `other` | without a target | 1.25 | 0.7.0, load 0.2, loop 9 ms |",
        OLD.splitlines()[-1],
    ]


def test_table_of_systems_is_filled_in_as_a_whole_or_not_at_all(update):
    systems = {"b": {"p50_ms": 7.5}, "a": {}}
    new = TABLE.replace("0.1.0", "0.7.0, load 0.2, loop 9 ms").replace("1 | 2", "- | 7.5")
    assert update({}, systems=systems, old=TABLE) == new
    assert update({}, systems={"b": systems["b"]}, old=TABLE) == TABLE
    by_hand = TABLE.replace("`p50_ms`: ", "")
    assert update({}, systems=systems, old=by_hand) == by_hand


def test_figures_that_were_not_measured_stay(update):
    assert update({"converged_ms": None}) == OLD


def test_run_with_a_problem_changes_nothing(update, capsys):
    assert update({"converged_ms": 5}, ["3 updates lost"]) == OLD
    assert capsys.readouterr().out == "heal: 3 updates lost\n"


def test_missed_target_is_named_also_without_a_row(update, capsys):
    update({"converged_ms": 5, "bytes_over_missing": 2})
    (line,) = capsys.readouterr().out.splitlines()
    assert line.endswith("(bytes sent over bytes missing) is 2; at most 1.3: missed")


def test_ratio_without_a_value_is_neither_met_nor_missed():
    assert verdict("heal", "converged_ms", None) == "at most 1,000"
    assert verdict("heal", "unknown", 1.0) == ""


def test_page_shows_each_figure_once_with_its_present_target():
    rows = re.findall(r"^\| (\w+) `(\w+)` \| (.*) \|$", page.PAGE.read_text(), re.MULTILINE)
    assert len({row[:2] for row in rows}) == len(rows) > 0
    for name, ratio, rest in rows:
        assert name in NAMES
        target = "".join(rest.split(" | ")[3:]).partition(":")[0]
        assert target == verdict(name, ratio, None), ratio
