"""The manual's figures are updated from results, and `make bench` runs all that the pages quote."""

import json
import re
import tomllib

import pytest

from bench import page
from bench.__main__ import NAMES, REPLAYS
from bench.benchmarks import rovers
from bench.common.page_table import ORIGIN, summary
from bench.common.targets import verdict
from tests.support.paths import ROOT

SOURCES = tomllib.loads(page.SOURCES.read_text())
OLD_SOURCES = """\
["page.md".Speed]
time = ["heal/converged_ms", ""]
lost = ["heal/ten devices/lost", "heal/other/lost"]
"""
OLD = """\
## Speed

| figure | ours | theirs |
|---|---:|---:|
| time | 1 | - |
| lost | 2 | 3 |

From `heal` (0.1.0, one run, loop 5 ms). A remark.
"""


def run(converged_ms, *, other=7, version="0.7.0", **changes):
    return {
        "name": "heal",
        "machine": {"flockmq": version, "million_rounds_ms": 9.2},
        "ratios": {"converged_ms": converged_ms},
        "systems": {"ten devices": {"lost": 0}, "other": {"lost": other}},
        "problems": [],
    } | changes


@pytest.fixture
def update(tmp_path, monkeypatch):
    monkeypatch.setattr(page, "ROOT", tmp_path)
    monkeypatch.setattr(page, "SOURCES", tmp_path / "figures.toml")
    page.SOURCES.write_text(OLD_SOURCES)
    (tmp_path / "page.md").write_text(OLD)

    def update(*results, status=0):
        arguments = ["page"]
        for number, data in enumerate(["", *map(json.dumps, results)]):
            (path := tmp_path / f"{number}.json").write_text(data)
            arguments.append(str(path))
        monkeypatch.setattr("sys.argv", arguments)
        assert page.main() == status
        return (tmp_path / "page.md").read_text()

    return update


def test_result_replaces_its_figures_and_says_where_they_come_from(update):
    assert update(run(573.2)).splitlines()[4:] == [
        "| time | 570 | - |",
        "| lost | 0 | 7 |",
        "",
        "From `heal` (0.7.0, one run, loop 9 ms). A remark.",
    ]


@pytest.mark.parametrize("is_comparison", [False, True])
def test_several_runs_give_their_median_and_range(update, is_comparison):
    runs = [run(9.0), run(1.0), run(2.0)]
    new = update(run(2.0, runs=runs)) if is_comparison else update(*runs)
    assert "| time | 2 (1 to 9) | - |" in new
    assert "From `heal` (0.7.0, median and range of 3 runs, loop 9 ms)." in new


def test_systems_that_ran_in_turns_share_one_origin(update):
    machine = {"flockmq": "0.7.0", "million_rounds_ms": 13}
    theirs = run(None, systems={"other": {"lost": 7}}, machine=machine)
    new = update(run(5.0, other=None), theirs)
    assert "| lost | 0 | 7 |\n\nFrom `heal` (0.7.0, one run, loop 11 ms)." in new


def test_readme_gets_only_the_medians_and_keeps_its_note(update, tmp_path):
    page.SOURCES.write_text(OLD_SOURCES.replace("page.md", "README.md"))
    (readme := tmp_path / "README.md").write_text(re.sub("From .*", "A remark.", OLD))
    update(*(run(converged_ms, other="needs root") for converged_ms in (9.0, 1.0, 2.04)))
    assert readme.read_text().splitlines()[4:] == [
        "| time | 2 | - |",
        "| lost | 0 | 3 |",
        "",
        "A remark.",
    ]


def test_each_figure_keeps_its_own_origin_until_it_is_measured_again(update, capsys):
    mixed = update(run(5.0, other="needs root"), run(None, other="needs root"))
    assert mixed.splitlines()[4:] == [
        "| time | 5 ᵃ | - |",
        "| lost | 0 ᵇ | 3 ᶜ |",
        "",
        "From ᵃ `heal` (0.7.0, one run, loop 9 ms),",
        "ᵇ `heal` (0.7.0, median and range of 2 runs, loop 9 ms),",
        "ᶜ `heal` (0.1.0, one run, loop 5 ms). A remark.",
    ]
    assert capsys.readouterr().out == "heal: not measured, so the earlier figures stay: other\n"
    assert update(run(8.0, name="loop")) == mixed
    assert "| lost | 0 | 7 |\n\nFrom `heal` (0.7.0, one run, loop 9 ms). A" in update(run(5.0))


@pytest.mark.parametrize(
    ("value", "shown"),
    [
        (5.62, "5.6"),
        (0.00372, "0.0037"),
        (1_252_538.0, "1,300,000"),
        (194, "194"),
        (1_386, "1,400"),
    ],
)
def test_figure_has_two_digits_unless_it_is_a_small_count(value, shown):
    assert summary([value]) == shown


def test_run_with_a_problem_changes_nothing(update, capsys):
    assert update(run(5.0, problems=["3 updates lost"])) == OLD
    assert capsys.readouterr().out == "heal: 3 updates lost\n"


def test_runs_of_different_versions_are_refused(update, capsys):
    assert update(run(5.0), run(6.0, version="0.8.0"), status=2) == OLD
    assert "from 0.7.0 and 0.8.0" in capsys.readouterr().err


def test_missed_target_is_named_also_without_a_row(update, capsys):
    update(run(5, ratios={"converged_ms": 5, "bytes_over_missing": 2}))
    (line,) = capsys.readouterr().out.splitlines()
    assert line.endswith("(bytes sent over bytes missing) is 2; at most 1.3: missed")


def test_ratio_without_a_value_is_neither_met_nor_missed():
    assert verdict("heal", "converged_ms", None) == "at most 1,000"
    assert verdict("heal", "unknown", 1.0) == ""


def sources_of(name):
    rows = [row for section in SOURCES[name].values() for row in section.values()]
    return [source for row in rows for source in row if source]


def cells_of(name):
    """Yield the source, the table and the address of each measured cell of a page."""
    for _, table in page.tables_of(name, (ROOT / name).read_text().split("\n\n"), SOURCES[name]):
        for cell, source in table.sources.items():
            yield source, table, cell


@pytest.mark.parametrize("name", SOURCES)
def test_each_listed_figure_is_on_its_page(name):
    assert sorted(source for source, _, _ in cells_of(name)) == sorted(sources_of(name))


@pytest.mark.parametrize("name", [name for name in SOURCES if name != "README.md"])
def test_each_figure_of_the_manual_names_its_version_and_runs(name):
    for source, table, cell in cells_of(name):
        benchmark = source.partition("/")[0]
        assert re.match(rf"`{benchmark}` \(\d+\.\d+.*, .*\bruns?\b", table.origins[cell])


@pytest.mark.parametrize("name", [name for name in SOURCES if name != "README.md"])
def test_each_table_is_measured_and_has_one_origin(name):
    for source, table, cell in cells_of(name):
        assert table.figures[cell][0] != "?", source
        assert len(set(table.origins.values())) == 1, source


def test_each_figure_of_the_readme_is_a_median_from_the_benchmarks_page():
    medians = {
        source: table.figures[cell].split()[0]
        for source, table, cell in cells_of("docs/benchmarks.md")
    }
    for source, table, cell in cells_of("README.md"):
        assert table.figures[cell] == medians[source], source


def test_rovers_measures_every_quoted_swarm_by_default():
    assert set(re.findall(r'"rovers/([^/"]+)/', page.SOURCES.read_text())) <= set(rovers.ROWS)


def quoted_benchmarks():
    """Return the benchmarks that a page names, as a command or as the origin of a table."""
    text = "\n".join(each.read_text() for each in [ROOT / "README.md", *ROOT.glob("docs/**/*.md")])
    notes = "".join(each for each in text.split("\n\n") if each.startswith("From "))
    return {*re.findall(r"python -m bench\s+(\w+)", text), *re.findall(ORIGIN, notes)}


def listed_in_makefile(variable):
    makefile = (ROOT / "Makefile").read_text().replace("\\\n", "")
    return set(re.search(rf"(?m)^{variable} := (.*)", makefile)[1].split())


def test_every_benchmark_is_quoted_by_a_page():
    assert quoted_benchmarks() == {*NAMES, *REPLAYS}


def test_make_bench_runs_all_that_the_pages_quote():
    assert listed_in_makefile("BENCHMARKS") | listed_in_makefile("REPLAYS") == quoted_benchmarks()
    assert listed_in_makefile("REPLAYS") == set(REPLAYS)


def test_make_bench_repeats_the_benchmarks_of_the_readme():
    quoted = {source.partition("/")[0] for source in sources_of("README.md")}
    assert listed_in_makefile("HEADLINES") == quoted
