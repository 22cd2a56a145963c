"""Damage to the journal costs no more acknowledged records than in the uncompressed format of release 0.10.0."""

from contextlib import closing

import pytest

from flockmq_broker.base.files.journal import PAGE_BYTES, Journal
from flockmq_broker.mesh.events import OwnBundle
from flockmq_broker.mesh.wire.bundle import Header, encode_header
from flockmq_broker.storage.store.commits import Commits, Durability
from flockmq_broker.storage.store.records import encode_record
from flockmq_broker.storage.store.replay import replay
from flockmq_broker.storage.store.state_store import Store
from tests.broker.storage.store.state import journals, written
from tests.broker.storage.store.table_turns import CLOCK, turn
from tests.support.power import SECTOR_BYTES, FullDisk

WORKLOADS = {
    "one per sync": "1s" * 60,
    "many per sync": ("1" * 20 + "s") * 3,
    "among neighbours": "nnnn1s" * 30,
    "among QoS 0": "01s0001" * 20,
    "after both copies of the dictionary": "n" * 260 + "n1s" * 30,
}
"""The steps are: an own record at QoS `1` or `0`, a `n`eighbour's record, and a `s`ync."""


def changes_of(number, step):
    changes = turn(number)
    if step != "n":
        ((topic, entry),) = changes.retained.items()
        body = topic.encode() + entry.payload
        head = encode_header(Header("a", 3, 1, number + 2, 1, entry.clock, 0, len(body)))
        changes.own = [OwnBundle(3, (1, number + 2), head, body)]
    return changes


def write_journal(folder, steps):
    """Return the journal that a node leaves after these steps, and the bytes that each sync has written."""
    synced = []
    with closing(Store(folder)) as store:
        store.boot()
        commits = Commits(store, Durability.PROCESS, lambda: None, lambda _: None)
        for number, step in enumerate(steps):
            if step == "s":
                store.sync()
                synced.append(commits.written_bytes - sum(synced))
            else:
                assert commits.commit(changes_of(number, step), may_sync_later=step == "0")
    return journals(folder)[0], synced


def write_uncompressed(path, steps):
    with closing(Journal(path, 1)) as journal:
        journal.start(0)
        for number, step in enumerate(steps):
            if step != "s":
                journal.append(encode_record(changes_of(number, step), None))
    return path


def count_lost(journal, steps):
    restored = {entry.clock - CLOCK for entry in replay([journal]).changes.retained.values()}
    return sum(step == "1" and number not in restored for number, step in enumerate(steps))


def worst_loss(journal, steps, stride, damage):
    """Damage each part of a journal in turn, and return the most acknowledged records that one has cost."""
    data, losses = journal.read_bytes(), []
    for at in range(0, len(written(journal)), stride):
        bad = damage(data[at : at + stride])
        journal.write_bytes(data[:at] + bad + data[at + len(bad) :])
        losses.append(count_lost(journal, steps))
    return max(losses)


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("workload", WORKLOADS)
@pytest.mark.parametrize(
    ("stride", "damage"),
    [
        pytest.param(PAGE_BYTES, lambda part: bytes(len(part)), id="zeroed page"),
        pytest.param(PAGE_BYTES, lambda part: b"\xa5" * len(part), id="garbled page"),
        pytest.param(SECTOR_BYTES, lambda part: b"\xa5" * len(part), id="garbled sector"),
    ],
)
def test_damage_costs_no_more_than_without_compression(tmp_path, workload, stride, damage):
    steps = WORKLOADS[workload]
    journal, _ = write_journal(tmp_path, steps)
    uncompressed = write_uncompressed(tmp_path / "uncompressed", steps)
    assert not count_lost(journal, steps) and not replay([journal]).damaged
    lost, lost_before = (
        worst_loss(each, steps, stride, damage) for each in (journal, uncompressed)
    )
    assert 0 < lost <= lost_before


@pytest.mark.slow
def test_flipped_bit_costs_one_record(tmp_path):
    steps = "nnnn1s" * 6
    journal, _ = write_journal(tmp_path, steps)
    assert worst_loss(journal, steps, 11, lambda part: bytes([part[0] ^ 1])) == 1


def test_sync_of_a_small_record_writes_one_page_unless_it_preallocates(tmp_path):
    _, synced = write_journal(tmp_path, "nnnn1s" * 100)
    assert synced.count(PAGE_BYTES) >= 90


def test_compression_resumes_after_an_acknowledged_record(tmp_path):
    without, _ = write_journal(tmp_path / "without", "0" * 300)
    after_one, _ = write_journal(tmp_path / "after one", "1" + "0" * 299)
    assert len(written(after_one)) <= len(written(without)) + PAGE_BYTES


def test_turn_is_stored_although_its_padding_does_not_fit(tmp_path, monkeypatch):
    disk = FullDisk(monkeypatch, tmp_path)
    with closing(Store(tmp_path)) as store:
        store.boot()
        store.commit(turn(0))
        for number in range(1, 40):
            disk.room = len(encode_record(turn(number), None)) + 10
            store.commit(turn(number), is_acknowledged=True)
            store.sync()
    found = replay(journals(tmp_path))
    assert (len(found.changes.retained), found.damaged) == (40, {})
