"""Updates `docs/benchmarks.md`, and lists the missed targets: `python -m bench.page chain.json fleet.json ...`.

Takes what benchmarks print with `--json`. A row of the page that starts with a benchmark and one of its ratios gets the
value, the version of flockmq, the machine's load and the time of its reference loop. A table whose heading names a
benchmark and its systems gets the figures that its rows name. Everything else stays as it is. A run with problems
changes nothing.
"""

from __future__ import annotations

import json
import re
import sys
from pathlib import Path
from typing import Any, Final

from bench.common.result import text
from bench.common.targets import TARGETS, verdict

__all__ = ["PAGE", "main"]

PAGE: Final = Path(__file__).parent.parent / "docs" / "benchmarks.md"


def _taken(result: dict[str, Any]) -> str:
    machine = result["machine"]
    return f"{machine['flockmq']}, load {machine['load_before']:.1f}, loop {machine['million_rounds_ms']:.0f} ms"


def _updated_paragraph(paragraph: str, result: dict[str, Any]) -> str:
    """Return a paragraph of the page with a result's figures. A table of systems changes as a whole, or not at all."""
    lines, start = paragraph.split("\n"), f"| `{result['name']}`, taken with "
    if not paragraph.startswith(start):
        return "\n".join(_updated_row(line, result) for line in lines)
    systems = lines[0].removesuffix(" |").split(" | ")[1:]
    rows = re.findall(r"^(\| `(\w+)`[^|]*) \|", "\n".join(lines[2:]), re.MULTILINE)
    if len(rows) != len(lines[2:]) or not result["systems"].keys() >= set(systems):
        return paragraph
    updated = [" | ".join([start + _taken(result), *systems]) + " |", lines[1]]
    for label, figure in rows:
        cells = [text(result["systems"][each].get(figure)) for each in systems]
        updated.append(" | ".join([label, *cells]) + " |")
    return "\n".join(updated)


def _updated_row(line: str, result: dict[str, Any]) -> str:
    """Return a line of the page, with a result's figure if it has one for this line."""
    name = result["name"]
    for ratio, value in result["ratios"].items():
        if value is not None and line.startswith(f"| {name} `{ratio}` | "):
            cells = [
                *line.split(" | ")[:2],
                text(value),
                _taken(result),
                verdict(name, ratio, value),
            ]
            return " | ".join(filter(None, cells)) + " |"
    return line


def _findings(result: dict[str, Any]) -> list[str]:
    """Return a result's problems and missed targets."""
    return [
        *result["problems"],
        *(
            f"{ratio} ({target.meaning}) is {text(value)}; {target.judge(value)}"
            for ratio, target in TARGETS.get(result["name"], {}).items()
            if isinstance(value := result["ratios"].get(ratio), int | float)
            and not target.is_met(value)
        ),
    ]


def main() -> int:
    """Put the results that the command line names into the page."""
    paragraphs = PAGE.read_text().split("\n\n")
    for path in map(Path, sys.argv[1:]):
        data = path.read_text()
        if not data:
            continue  # the benchmark could not run and has reported why
        result = json.loads(data)
        sys.stdout.writelines(f"{result['name']}: {each}\n" for each in _findings(result))
        if not result["problems"]:
            paragraphs = [_updated_paragraph(each, result) for each in paragraphs]
    PAGE.write_text("\n\n".join(paragraphs))
    return 0


if __name__ == "__main__":
    sys.exit(main())
