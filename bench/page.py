"""Updates the figures in the README and the manual, and lists missed targets: `python -m bench.page *.json`.

Takes what benchmarks print with `--json`. `bench/figures.toml` says which figure each cell shows. If several runs have
measured a figure, the cell gets their median and range. A figure that was not measured keeps its value and its origin.
A run with problems is left out. The README gets only the medians, and leaves ranges and origins to the manual.
"""

from __future__ import annotations

import json
import sys
import tomllib
from pathlib import Path
from statistics import median
from typing import TYPE_CHECKING, Any, Final

from bench.common.checkouts import ROOT
from bench.common.page_table import AnnotatedTable, Table
from bench.common.result import text
from bench.common.targets import TARGETS

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

__all__ = ["SOURCES", "main", "tables_of"]

SOURCES: Final = ROOT / "bench" / "figures.toml"

Run = dict[str, Any]
"""One run of a benchmark, as `--json` prints it."""
Sections = dict[str, dict[str, list[str]]]
"""The sources of a page's figures, by heading and row."""


def tables_of(page: str, paragraphs: list[str], sections: Sections) -> Iterator[tuple[int, Table]]:
    """Yield each table of a page that shows figures of a benchmark, with the index of its paragraph."""
    table_class = Table if page == "README.md" else AnnotatedTable
    heading = ""
    for index, paragraph in enumerate(paragraphs[:-1]):
        if paragraph.startswith("#"):
            heading = paragraph.lstrip("# ")
        elif paragraph.startswith("|"):
            table = table_class(paragraph, paragraphs[index + 1], sections.get(heading, {}))
            if table.sources:
                yield index, table


def _read(paths: Iterable[Path]) -> Iterator[Run]:
    for path in paths:
        # A benchmark that could not run leaves an empty file, and has reported why.
        if data := path.read_text():
            result = json.loads(data)
            yield from result.get("runs", [result])


def _measured(source: str, runs: list[Run]) -> list[tuple[float, Run]]:
    """Return a figure's values, each with the run that has measured it."""
    benchmark, *system, figure = source.split("/")
    found = []
    for run in runs:
        figures = run["systems"].get(system[0], {}) if system else run["ratios"]
        if run["name"] == benchmark and isinstance(value := figures.get(figure), int | float):
            found.append((value, run))
    return found


def _origin(runs: list[Run], table_runs: list[Run]) -> str:
    """Name a figure's runs. The reference loop is that of the whole table, whose systems may have run in turns."""
    count = "one run" if len(runs) == 1 else f"median and range of {len(runs)} runs"
    loop_ms = median(
        run["machine"]["million_rounds_ms"] for run in table_runs if run["name"] == runs[0]["name"]
    )
    return f"`{runs[0]['name']}` ({runs[0]['machine']['flockmq']}, {count}, loop {loop_ms:.0f} ms)"


def _update(page: str, sections: Sections, runs: list[Run]) -> Iterator[str]:
    """Put the runs' figures into a page. Yields the sources of the figures that stay as they are."""
    path = ROOT / page
    paragraphs = path.read_text().split("\n\n")
    for index, table in tables_of(page, paragraphs, sections):
        table_runs = [
            run for run in runs if any(_measured(each, [run]) for each in table.sources.values())
        ]
        for cell, source in table.sources.items():
            if measurements := _measured(source, runs):
                values = [value for value, _ in measurements]
                table.replace(cell, values, _origin([run for _, run in measurements], table_runs))
            else:
                yield source
        paragraphs[index : index + 2] = table.paragraphs()
    path.write_text("\n\n".join(paragraphs))


def _findings(benchmark: str, runs: list[Run], kept: set[str]) -> Iterator[str]:
    """Yield what a benchmark has not measured, and the targets that its medians miss."""
    if names := {each.split("/")[1] for each in kept if each.startswith(f"{benchmark}/")}:
        yield f"not measured, so the earlier figures stay: {'; '.join(sorted(names))}"
    for ratio, target in TARGETS.get(benchmark, {}).items():
        values = [value for value, _ in _measured(f"{benchmark}/{ratio}", runs)]
        if values and not target.is_met(middle := median(values)):
            yield f"{ratio} ({target.meaning}) is {text(middle)}; {target.judge(middle)}"


def main() -> int:
    """Put the results that the command line names into the pages."""
    runs = []
    for run in _read(map(Path, sys.argv[1:])):
        sys.stdout.writelines(f"{run['name']}: {problem}\n" for problem in run["problems"])
        if not run["problems"]:
            runs.append(run)
    if len(versions := sorted({run["machine"]["flockmq"] for run in runs})) > 1:
        sys.stderr.write(
            f"the results are from {' and '.join(versions)}; pass one version at a time\n"
        )
        return 2
    kept: set[str] = set()
    for page, sections in tomllib.loads(SOURCES.read_text()).items():
        kept.update(_update(page, sections, runs))
    for name in dict.fromkeys(run["name"] for run in runs):
        sys.stdout.writelines(f"{name}: {finding}\n" for finding in _findings(name, runs, kept))
    return 0


if __name__ == "__main__":
    sys.exit(main())
