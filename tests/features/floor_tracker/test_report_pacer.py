"""Which scans of an empty floor become reports."""

from itertools import pairwise
from random import Random

import pytest

from flockmq.features.floor_tracker.report_pacer import ReportPacer
from flockmq.features.floor_tracker.scan_placer import PlacedScan


def scan_at(at_ns):
    return PlacedScan("hall", at_ns, None, None, [], [], is_camera=False, is_partial=False)


def gaps_ms(rate, jitter_ms=0):
    pacer, random = ReportPacer(10_000), Random(1)
    times_ns = [
        round(n / rate * 1e9 + random.uniform(0, jitter_ms) * 1e6) for n in range(round(rate * 5))
    ]
    sent_ns = [each for each in times_ns if pacer.report(scan_at(each), (), each)]
    return [(b - a) / 1e6 for a, b in pairwise(sent_ns)]


@pytest.mark.slow
@pytest.mark.parametrize("jitter_ms", [0, 4])
def test_more_frequent_scans_never_make_the_evidence_older(jitter_ms):
    for tenths in range(50, 600, 3):
        assert max(gaps_ms(tenths / 10, jitter_ms)) <= 210 + jitter_ms, tenths


@pytest.mark.parametrize("rate", [5, 10, 30])
def test_unchanged_scans_give_five_reports_a_second(rate):
    assert len(gaps_ms(rate, 2)) == 24


@pytest.mark.parametrize("partials", [(False, False, True), (True, True, False)])
def test_scan_that_turns_partial_or_whole_is_reported_at_once(partials):
    pacer, sent = ReportPacer(10_000), []
    for number, is_partial in enumerate(partials):
        scan = PlacedScan(
            "hall", number * 10**7, None, None, [], [], is_camera=False, is_partial=is_partial
        )
        sent.append(pacer.report(scan, (), scan.at_ns) is not None)
    assert sent == [True, False, True]
