"""The benchmark page: its table is updated from results, and the text around it stays."""

import json

from bench import page
from bench.common.targets import TARGETS, verdict

HEAL = {
    "name": "heal",
    "systems": {},
    "ratios": {"converged_ms": 2_000.0, "bytes_over_missing": 1.25},
}


def test_results_replace_their_own_rows_only(tmp_path, monkeypatch):
    other = page.row("slow", "p99_over_before", 1.0)
    rows = [page.row("heal", "converged_ms", 1.0), page.row("heal", "bytes_over_missing", 1.0)]
    target = tmp_path / "bench.md"
    target.write_text("\n".join(["Before.", *rows, other, "After."]))
    monkeypatch.setattr(page, "PAGE", target)
    result, failed = tmp_path / "heal.json", tmp_path / "chain.json"
    result.write_text(json.dumps(HEAL))
    failed.write_text("")
    monkeypatch.setattr("sys.argv", ["page", str(result), str(failed)])
    assert page.main() == 0
    before, converged, over, *rest = target.read_text().splitlines()
    assert (before, rest) == ("Before.", [other, "After."])
    assert converged.endswith("| 2,000 | at most 1,000: missed |")
    assert over.endswith("| 1.25 | at most 1.3: met |")


def test_figures_that_were_not_measured_stay(tmp_path, monkeypatch):
    kept = page.row("chain", "updates_per_s_vs_mosquitto", 30.0)
    target, result = tmp_path / "bench.md", tmp_path / "chain.json"
    target.write_text(kept)
    ratios = {"updates_per_s_vs_mosquitto": None}
    result.write_text(json.dumps({"name": "chain", "systems": {}, "ratios": ratios}))
    monkeypatch.setattr(page, "PAGE", target)
    monkeypatch.setattr("sys.argv", ["page", str(result)])
    assert page.main() == 0
    assert target.read_text() == kept


def test_ratio_without_a_value_is_neither_met_nor_missed():
    assert verdict("chain", "updates_per_s_vs_zenoh", None) == "at least 3"
    assert verdict("chain", "unknown", 1.0) == ""


def test_page_has_a_row_for_every_target():
    text = page.PAGE.read_text()
    missing = [
        (benchmark, ratio)
        for benchmark, targets in TARGETS.items()
        for ratio in targets
        if f"\n| {benchmark} | `{ratio}` | " not in text
    ]
    assert not missing
