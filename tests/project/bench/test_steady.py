"""`steady`, run for seconds: records of a steady link have one size, and the guesses of whoever watches are judged."""

import numpy as np
import pytest

from bench.benchmarks import steady
from bench.common.targets import TARGETS
from bench.common.watcher import Record, Watcher, guess


@pytest.mark.slow
async def test_steady_link_has_records_of_one_size():
    found = (await steady.run(quick=True)).json()
    assert found["problems"] == []
    assert found["ratios"].keys() > TARGETS["steady"].keys()
    assert found["systems"]["usual"]["record_sizes"] > 3
    assert found["systems"]["steady"]["record_sizes"] == 1


def test_watcher_finds_records_however_they_arrive():
    watcher, record = Watcher(), b"\x17\x03\x03\x00\x03abc"
    for data in (record[:3], record[3:] + record, record[:7], record[7:]):
        watcher.note(0, data)
    assert [(each.side, each.size_bytes) for each in watcher.records] == [(0, 8)] * 3


@pytest.mark.slow
@pytest.mark.parametrize(("longer", "least", "most"), [(0, 0.35, 0.65), (20, 0.9, 1)])
def test_guess_depends_on_what_passes(longer, least, most):
    random = np.random.default_rng(1)
    truth = list(np.repeat(random.random(60) < 0.5, 10))
    records = [
        Record(at_s + random.random(), side, 100 + longer * there + random.integers(20))
        for at_s, there in enumerate(truth)
        for side in (0, 1)
        for _ in range(3)
    ]
    assert least <= guess(sorted(records), 0, truth) <= most
