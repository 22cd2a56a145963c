"""metrics.md: each call of a function of `families.py`, whose name, description and labels must be literals."""

import ast
import re
from collections.abc import Iterator
from typing import Final

import yaml

from flockmq.features.http.metrics import families
from tools.reference.markdown import table
from tools.reference.source import ROOT

__all__ = ["paragraphs"]

ALERTS: Final = "deploy/monitoring/alerts.yml"
HEAD: Final = f"""# Metrics

A device with [`[http]`](keys.md#http) serves these metrics on `/metrics`, each with the prefix `flockmq_`.
Prometheus's standard `process_` metrics are there too, and leave out the
model's process. Counters start at zero with the process, and those of a link when the link opens.
The metrics that begin with `site_` are on `/metrics/sites` instead.

The last column names the rules in [alerts.yml](../../{ALERTS}), which say when to worry.
"""
TYPES: Final = {
    "gauge": "gauge",
    "gauges": "gauge",
    "count": "counter",
    "counts": "counter",
    "histograms": "histogram",
}
"""The type of metric that each function makes."""


def _calls() -> Iterator[tuple[str, list[str]]]:
    """Yield the type of each metric, and the arguments before its values."""
    for path in sorted((ROOT / "flockmq/features").rglob("*.py")):
        source = path.read_text(encoding="utf-8")
        if families.__name__ not in source:
            continue
        for node in ast.walk(ast.parse(source)):
            match node:
                case ast.Call(func=ast.Name(id=function), args=[*texts, _]) if function in TYPES:
                    yield TYPES[function], [ast.literal_eval(each) for each in texts]


def paragraphs() -> Iterator[str]:
    """Yield the page."""
    (group,) = yaml.safe_load((ROOT / ALERTS).read_bytes())["groups"]
    rows = {}
    # Of two forms of one metric, the one with more labels comes last, and stays.
    for kind, (stem, about, *labels) in sorted(_calls(), key=lambda call: len("".join(call[1]))):
        name = f"{stem}_total" if kind == "counter" else stem
        query = re.compile(rf"\bflockmq_{name}(_bucket)?\b")
        alerts = ", ".join(rule["alert"] for rule in group["rules"] if query.search(rule["expr"]))
        shown = ", ".join(f"`{each}`" for each in "".join(labels).split())
        rows[name] = f"`{name}`", kind, shown, about, alerts
    yield HEAD
    yield table(("metric", "type", "labels", "meaning", "alert"), sorted(rows.values()))
