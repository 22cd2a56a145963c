"""A store counts the pages that its syncs and checkpoints write."""

from contextlib import closing

import pytest

from flockmq_broker.mesh.events import MeshChanges, OwnBundle
from flockmq_broker.storage.store import write_meter
from flockmq_broker.storage.store.state_store import Store


def test_each_sync_counts_a_page_and_the_zeros_count_once(tmp_path):
    with closing(Store(tmp_path)) as store:
        store.boot()
        totals = []
        for number in range(1, 5):
            store.commit(MeshChanges(clock_bound=number))
            store.sync()
            store.sync()
            totals.append(store.meter.total_bytes / 4096)
    assert totals == [1, 4, 5, 6]


@pytest.mark.parametrize("kernel_counts", [True, False])
def test_checkpoint_counts_if_the_kernel_reports_it(tmp_path, monkeypatch, kernel_counts):
    if not kernel_counts:
        monkeypatch.setattr(write_meter, "_THREAD_IO", tmp_path / "missing")
    with closing(Store(tmp_path)) as store:
        store.boot()
        wal = tmp_path / "mesh.sqlite-wal"
        before = wal.stat().st_size
        store.commit(MeshChanges(own=[OwnBundle(3, (1, 1), b"h", bytes(100_000))]))
        store.checkpoint()
        expected = (wal.stat().st_size - before) * kernel_counts
        assert store.meter.total_bytes == pytest.approx(expected, abs=100)
