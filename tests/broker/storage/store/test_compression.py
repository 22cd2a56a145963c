"""Turns that change tables take little space in the journal, and damage costs only the turns that it touches."""

import errno
import os
from contextlib import closing
from itertools import pairwise

import pytest

from flockmq_broker.base.errors import StoreFailed
from flockmq_broker.base.files.journal import PAGE_BYTES, Journal
from flockmq_broker.storage.store.replay import replay
from flockmq_broker.storage.store.state_store import Store
from tests.broker.storage.store.state import boot, journals
from tests.broker.storage.store.table_turns import CLOCK, turn
from tests.support.power import FullDisk


def numbers_in(state):
    """Return the numbers of the turns that a state has, after checking that each is whole."""
    numbers = {entry.clock - CLOCK for entry in state.retained.values()}
    for written in map(turn, numbers):
        assert written.retained.items() <= state.retained.items()
        assert written.retained_expiries.items() <= state.retained_expiries.items()
    return numbers


def store_turns(folder, count):
    """Store turns. Return their journal, and where each begins and ends in it."""
    with closing(Store(folder)) as store:
        store.boot()
        (journal,), ends = store._journals, [0]
        for number in range(count):
            store.commit(turn(number))
            ends.append(journal.size_bytes)
    return journal.path, list(pairwise(ends))


def untouched(spans, first, last):
    """Return the turns outside a damaged range, except the next one, whose checksum may depend on the range."""
    before = [number for number, (_, end) in enumerate(spans) if end <= first]
    after = [number for number, (start, _) in enumerate(spans) if start >= last]
    return {*before, *after[1:]}


@pytest.mark.slow
def test_turn_takes_less_space_than_its_topic_and_value(tmp_path):
    _, spans = store_turns(tmp_path, 300)
    ((topic, entry),) = turn(299).retained.items()
    start, end = spans[-1]
    assert end - start < len(topic) + len(entry.payload)
    assert numbers_in(boot(tmp_path)) == set(range(300))


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("count", [150, 400])
@pytest.mark.parametrize("damage", [b"\xa5", b"\xa5" * 16_384, bytes(PAGE_BYTES)], ids=len)
def test_damage_costs_only_the_turns_that_it_touches(tmp_path, count, damage):
    journal, spans = store_turns(tmp_path, count)
    data = journal.read_bytes()
    # The longest commits have the copies of the dictionary.
    longest = sorted(spans, key=lambda span: span[0] - span[1])[:2]
    for at in [*range(0, len(data), PAGE_BYTES), *(start + 20 for start, _ in longest)]:
        journal.write_bytes(data[:at] + damage + data[at + len(damage) :])
        assert numbers_in(replay([journal]).changes) >= untouched(spans, at, at + len(damage))


def test_unreadable_page_costs_only_its_turns_and_is_reported(tmp_path, monkeypatch, caplog):
    def read(file, size, at, pread=os.pread):
        if at == PAGE_BYTES:
            raise OSError(errno.EIO, "Input/output error")
        return pread(file, size, at)

    _, spans = store_turns(tmp_path, 80)
    monkeypatch.setattr(os, "pread", read)
    assert numbers_in(boot(tmp_path)) >= untouched(spans, PAGE_BYTES, 2 * PAGE_BYTES)
    assert "1 of its pages cannot be read" in caplog.text


@pytest.mark.slow
def test_power_cut_that_takes_all_copies_of_the_dictionary_is_not_damage(tmp_path):
    journal, spans = store_turns(tmp_path, 300)
    data, synced, later = journal.read_bytes(), spans[3][0], spans[-5][0]
    journal.write_bytes(data[:synced].ljust(later, b"\0") + data[later:])
    found = replay([journal])
    assert (numbers_in(found.changes), found.damaged) == ({0, 1, 2}, {})


@pytest.mark.slow
def test_turns_survive_a_checkpoint_and_a_full_disk_before_each(tmp_path, monkeypatch):
    disk = FullDisk(monkeypatch, tmp_path)
    with closing(Store(tmp_path)) as store:
        store.boot()
        for number in range(600):
            disk.room = 5
            with pytest.raises(StoreFailed):
                store.commit(turn(999))
            disk.room = None
            store.commit(turn(number))
            if number == 300:
                store.checkpoint()
    assert not replay(journals(tmp_path)).damaged
    assert numbers_in(boot(tmp_path)) == set(range(600))


@pytest.mark.parametrize("record", [b"\xc1\xff\xff\1", b"\xc1\1", b"\xc1\3\0\x09", b"\xc1"])
def test_invalid_compressed_record_is_reported(tmp_path, record):
    with closing(Journal(tmp_path / "journal", 1)) as journal:
        journal.start(0)
        journal.append(record)
    assert "a record of it is invalid" in replay([journal.path]).damaged[journal.path]
