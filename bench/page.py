"""Updates `docs/developers/benchmarks.md`: `python -m bench.page chain.json fleet.json ...`.

Takes what benchmarks print with `--json`. Figures that were not measured, as with `--only`, stay as they are, and so
does the text of the page.
"""

from __future__ import annotations

import json
import re
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Final

from bench.common.result import text
from bench.common.targets import TARGETS

if TYPE_CHECKING:
    from bench.common.result import Figure

__all__ = ["PAGE", "main", "row"]

PAGE: Final = Path(__file__).parent.parent / "docs" / "developers" / "benchmarks.md"


def row(benchmark: str, ratio: str, value: Figure) -> str:
    """Return the table row of a ratio that has a target."""
    target = TARGETS[benchmark][ratio]
    return f"{_key(benchmark, ratio)} {target.meaning} | {text(value)} | {target.judge(value)} |"


def _key(benchmark: str, ratio: str) -> str:
    return f"| {benchmark} | `{ratio}` |"


def main() -> int:
    """Put the results that the command line names into the page."""
    page = PAGE.read_text()
    for path in map(Path, sys.argv[1:]):
        data = path.read_text()
        if not data:
            continue  # the benchmark could not run and has reported why
        result = json.loads(data)
        name = result["name"]
        for ratio in TARGETS.get(name, {}):
            if (value := result["ratios"].get(ratio)) is not None:
                page = re.sub(re.escape(_key(name, ratio)) + ".*", row(name, ratio, value), page)
    PAGE.write_text(page)
    return 0


if __name__ == "__main__":
    sys.exit(main())
