"""Updates `docs/benchmarks.md`, and lists the missed targets: `python -m bench.page chain.json fleet.json ...`.

Takes what benchmarks print with `--json`. A row of the page that starts with a benchmark and one of its ratios gets the
value, the version of flockmq and the machine's load. Everything else stays as it is. A run with problems changes
nothing.
"""

from __future__ import annotations

import json
import sys
from pathlib import Path
from typing import Any, Final

from bench.common.result import text
from bench.common.targets import TARGETS, verdict

__all__ = ["PAGE", "main"]

PAGE: Final = Path(__file__).parent.parent / "docs" / "benchmarks.md"


def _updated(line: str, result: dict[str, Any]) -> str:
    """Return a line of the page, with a result's figure if it has one for this line."""
    name, machine = result["name"], result["machine"]
    for ratio, value in result["ratios"].items():
        if value is not None and line.startswith(f"| {name} `{ratio}` | "):
            taken = f"{machine['flockmq']}, load {machine['load_before']:.1f}"
            cells = [*line.split(" | ")[:2], text(value), taken, verdict(name, ratio, value)]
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
    lines = PAGE.read_text().split("\n")
    for path in map(Path, sys.argv[1:]):
        data = path.read_text()
        if not data:
            continue  # the benchmark could not run and has reported why
        result = json.loads(data)
        sys.stdout.writelines(f"{result['name']}: {each}\n" for each in _findings(result))
        if not result["problems"]:
            lines = [_updated(line, result) for line in lines]
    PAGE.write_text("\n".join(lines))
    return 0


if __name__ == "__main__":
    sys.exit(main())
