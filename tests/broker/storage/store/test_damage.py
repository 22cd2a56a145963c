"""Damaged state files: what can be read of them counts, they are kept, and the log names them."""

import errno
import logging
import random
import shutil
import sqlite3
from contextlib import closing

import pytest

from flockmq_broker.base.errors import StoreFailed
from flockmq_broker.base.files.damaged_files import DAMAGED_MAX, damaged_files
from flockmq_broker.mesh.events import MeshChanges, OwnBundle, RelayedBundle
from flockmq_broker.mesh.retained_map.retained_map import RetainedEntry
from flockmq_broker.mesh.wire.bundle import Header, encode_header
from flockmq_broker.storage.store.replay import replay
from flockmq_broker.storage.store.session_journal import SessionChanges
from flockmq_broker.storage.store.state_store import Store
from flockmq_broker.storage.store.tables.sessions import SessionTable
from tests.broker.storage.store.state import boot, commit, journals, written

DATABASE = "mesh.sqlite"


def flip(path, at):
    """Change one bit of a file."""
    data = bytearray(path.read_bytes())
    data[at] ^= 1
    path.write_bytes(data)


def kept(folder):
    """The names of the damaged files that are kept."""
    return [path.name for path in damaged_files(folder)]


# Journals.


def turn(number):
    """The changes of a turn in which a device has published a retained value, and has received a message of another."""
    head = encode_header(Header("me", 3, 1, number, 1, number, 0, 4))
    return MeshChanges(
        own=[OwnBundle(3, (1, number), head, b"body")],
        passed={("me", 3): (1, number), ("other", 3): (1, number)},
        retained={f"t{number}": RetainedEntry(0, number, "me", b"value", 1)},
    )


def store_turns(folder, count=6):
    """Store turns of a device, and return the place of each record in its journal."""
    with closing(Store(folder)) as store:
        store.boot()
        places = []
        for number in range(1, count + 1):
            places.append(store._journals[-1].size_bytes)
            opened = SessionChanges(False, False, [("open", (f"client{number}",))])
            store.commit(turn(number), opened)
    return places


def test_records_behind_a_damaged_one_still_count(tmp_path, caplog):
    places = store_turns(tmp_path)
    (journal,) = journals(tmp_path)
    damaged = journal.read_bytes()
    flip(journal, places[2] + 40)
    with closing(Store(tmp_path)) as store:
        restored = store.boot()
        assert [own.position[1] for own in restored.own] == [1, 2, 4, 5, 6]
        assert list(restored.retained) == ["t1", "t2", "t4", "t5", "t6"]
        # Messages of others come again from neighbours, so they must not count as passed where sessions lack them.
        assert restored.passed == {("me", 3): (1, 6), ("other", 3): (1, 2)}
        assert [session.client_id for session in store.sessions] == ["client1", "client2"]
    (aside,) = damaged_files(tmp_path)
    assert aside == journal.with_name(f"{journal.name}.damaged-1")
    assert len(aside.read_bytes()) == len(damaged)
    assert f"{journal} is damaged: " in caplog.text


@pytest.mark.slow
def test_damaged_byte_costs_at_most_two_turns(tmp_path):
    """Wherever it is. Two are lost if it is the checksum of a record."""
    store_turns(tmp_path)
    (journal,) = journals(tmp_path)
    for at in range(len(written(journal))):
        flip(journal, at)
        found = replay([journal])
        left = [own.position[1] for own in found.changes.own]
        assert len(left) >= 4, at
        assert found.damaged or left == [1, 2, 3, 4, 5], (
            at
        )  # the end is missing, as after a power cut
        flip(journal, at)


@pytest.mark.slow
def test_journal_that_was_cut_off_restores_what_came_before(tmp_path, caplog):
    caplog.set_level(logging.INFO)
    places = store_turns(tmp_path)
    (journal,) = journals(tmp_path)
    data = written(journal)
    for length in range(len(data)):
        journal.write_bytes(data[:length])
        caplog.clear()
        found = replay([journal])
        assert len(found.changes.own) == sum(place <= length for place in places[1:])
        assert not found.damaged  # a power cut leaves such files
        begun = data[max([12, *(place for place in places if place <= length)]) : length]
        assert ("incomplete record" in caplog.text) == any(begun)
        if length >= 12:  # or such, where zeros were written ahead
            journal.write_bytes(data[:length] + bytes(len(data)))
            found = replay([journal])
            assert len(found.changes.own) == sum(place <= length for place in places[1:])
            assert not found.damaged


def begin_checkpoint(folder):
    """Store two turns before the start of a checkpoint and two after it, and return both journals."""
    with closing(Store(folder)) as store:
        store.boot()
        for number in range(1, 5):
            store.commit(turn(number))
            if number == 2:
                store._start_journal(store._journals[-1].number + 1)
    return journals(folder)


@pytest.mark.parametrize("zeros", [0, 4096])
@pytest.mark.parametrize(("end", "left"), [(-20, [1]), (12, []), (0, [])])
def test_power_cut_at_the_start_of_a_checkpoint_damages_no_journal(
    tmp_path, caplog, end, left, zeros
):
    """The new journal has reached the disk before the end of the old one, so it counts like records behind a gap."""
    first, second = begin_checkpoint(tmp_path)
    first.write_bytes(written(first)[:end] + bytes(zeros))
    restored = boot(tmp_path)
    assert [own.position[1] for own in restored.own] == [*left, 3, 4]
    assert restored.passed.get(("other", 3)) == ((1, 1) if left else None)
    assert kept(tmp_path) == []
    assert f"the last records before {second} are missing" in caplog.text


@pytest.mark.parametrize(("number", "at"), [(0, 60), (0, -9), (1, 0), (1, 9), (1, 60)])
def test_of_two_journals_only_the_damaged_one_is_kept(tmp_path, number, at):
    journal = begin_checkpoint(tmp_path)[number]
    flip(journal, at % len(written(journal)))
    boot(tmp_path)
    assert kept(tmp_path) == [f"{journal.name}.damaged-1"]


def test_journal_that_is_a_folder_is_kept(tmp_path):
    commit(tmp_path, MeshChanges(clock_bound=5))
    (journal,) = journals(tmp_path)
    journal.unlink()
    journal.mkdir()
    assert not boot(tmp_path).first_boot
    assert kept(tmp_path) == [f"{journal.name}.damaged-1"]


@pytest.mark.slow
def test_oldest_damaged_files_make_room_for_new_ones(tmp_path):
    for number in range(1, DAMAGED_MAX + 3):
        store_turns(tmp_path, 3)
        journal = journals(tmp_path)[-1]
        flip(journal, 60)
        boot(tmp_path)
        assert kept(tmp_path)[-1] == f"{journal.name}.damaged-{number}"
    assert len(kept(tmp_path)) == DAMAGED_MAX


# Databases.


@pytest.mark.parametrize(
    "damage",
    [b"this is no database at all, not even nearly" * 30, b"SQLite format 3\0" + b"\xff" * 4096],
)
def test_damaged_database_is_kept_and_the_device_starts_without_state(tmp_path, damage, caplog):
    (tmp_path / DATABASE).write_bytes(damage)
    assert commit(tmp_path, MeshChanges(clock_bound=5)).first_boot
    assert (tmp_path / f"{DATABASE}.damaged-1").read_bytes() == damage
    assert f"{DATABASE} is damaged: " in caplog.text
    assert boot(tmp_path).clock_bound == 5


@pytest.mark.parametrize("left", [b"", None])
def test_database_that_is_empty_after_a_power_cut_is_reported(tmp_path, left, caplog):
    commit(tmp_path, MeshChanges(clock_bound=5))
    (tmp_path / DATABASE).unlink()
    if left is not None:
        (tmp_path / DATABASE).write_bytes(left)
    assert boot(tmp_path).first_boot
    assert "it is empty or missing" in caplog.text


def test_database_that_is_a_folder_is_kept(tmp_path):
    (tmp_path / DATABASE).mkdir()
    assert boot(tmp_path).first_boot
    assert kept(tmp_path) == [f"{DATABASE}.damaged-1"]


def test_database_of_another_version_is_kept(tmp_path):
    with closing(sqlite3.connect(tmp_path / DATABASE)) as database:
        database.execute("PRAGMA user_version = 99")
        database.commit()
    assert boot(tmp_path).first_boot
    assert kept(tmp_path) == [f"{DATABASE}.damaged-1"]


def store_many_pages(folder):
    with closing(Store(folder, relay_log_on_disk=True)) as store:
        store.boot()
        relayed = [RelayedBundle(b"h%d" % n, bytes(3_000), n) for n in range(200)]
        store.commit(MeshChanges(relayed=relayed))
        store.checkpoint()


def damage_a_page(path):
    """Overwrite a page in the middle of a database."""
    data = bytearray(path.read_bytes())
    middle = len(data) // 2 // 4096 * 4096
    data[middle : middle + 4096] = b"\xa5" * 4096
    path.write_bytes(data)


def test_damaged_page_is_found_at_boot_and_the_device_starts_without_state(tmp_path):
    store_many_pages(tmp_path)
    damage_a_page(tmp_path / DATABASE)
    relayed = MeshChanges(relayed=[RelayedBundle(b"h", b"b", 1)])
    restored = commit(tmp_path, relayed, relay_log_on_disk=True)
    assert restored.first_boot
    assert restored.relayed == []
    assert f"{DATABASE}.damaged-1" in kept(tmp_path)


def test_what_can_be_read_of_a_damaged_database_is_restored(tmp_path, caplog):
    values = {f"t/{n}": RetainedEntry(0, n + 1, "me", b"%d" % n * 100, 1) for n in range(500)}
    sessions = SessionChanges(
        False,
        False,
        [
            ("open", ("home-assistant",)),
            ("subscribe", ("home-assistant", "#", 1)),
            ("queue", ("home-assistant", 7, 0, 0, 2, b"\0\1t", b"waits")),
        ],
    )
    with closing(Store(tmp_path)) as store:
        before = store.boot()
        store.commit(MeshChanges(retained=values, clock_bound=9), sessions)
        store.checkpoint()
        store.commit(turn(1))
    damage_a_page(tmp_path / DATABASE)
    with closing(Store(tmp_path)) as store:
        restored = store.boot()
        (session,) = store.sessions
    assert restored.first_boot, "it joins the mesh again"
    assert restored.incarnation > before.incarnation
    assert restored.clock_bound == 9
    assert restored.own[-1].position == (1, 1)
    assert restored.passed == {("me", 3): (1, 1)}
    assert len(restored.retained) > 450
    assert restored.retained.items() <= {**values, **turn(1).retained}.items()
    assert session.client_id == "home-assistant"
    assert session.filters == {"#": 1}
    assert [message.payload for message in session.messages] == [b"waits"]
    assert f"{DATABASE}.damaged-1" in kept(tmp_path)
    assert "its readable part is restored" in caplog.text
    again = boot(tmp_path)
    assert not again.first_boot
    assert again.retained == restored.retained


def test_message_with_a_damaged_topic_is_dropped(tmp_path):
    """SQLite does not notice wrong bytes in a sound page."""
    topics = (b"\0\1t", b"", b"\0\1\xff", b"\0\7t", b"\0")
    queued = [("queue", ("c", at, 0, 0, 2, topic, b"")) for at, topic in enumerate(topics)]
    with closing(Store(tmp_path)) as store:
        store.boot()
        store.commit(MeshChanges(), SessionChanges(False, False, [("open", ("c",)), *queued]))
    with closing(Store(tmp_path)) as store:
        store.boot()
        (session,) = store.sessions
    assert [message.serial for message in session.messages] == [0, 1]


@pytest.mark.long
def test_damaged_database_never_prevents_a_start(tmp_path):
    """Whichever bytes are wrong, and wherever it ends."""
    commit(tmp_path / "whole", *(turn(number) for number in range(1, 20)))
    boot(tmp_path / "whole")
    data = (tmp_path / "whole" / DATABASE).read_bytes()
    choice = random.Random(1)
    for number in range(60):
        folder = shutil.copytree(tmp_path / "whole", tmp_path / "damaged")
        damaged = bytearray(data[: choice.randrange(len(data))] if number % 3 == 0 else data)
        for _ in range(choice.randrange(1, 40) if damaged else 0):
            damaged[choice.randrange(len(damaged))] = choice.randrange(256)
        (folder / DATABASE).write_bytes(damaged)
        commit(folder, turn(20))
        assert boot(folder).own[-1].position == (1, 20)
        shutil.rmtree(folder)


def test_new_relay_log_after_damage_starts_empty(tmp_path, monkeypatch):
    """The size of the old one, which was measured before the damage was found, must not fill it."""
    monkeypatch.setattr("flockmq_broker.storage.store.tables.relay.STORED_BUNDLES_MAX", 3)
    bundles = [RelayedBundle(b"h%d" % n, b"b", n) for n in range(5)]
    commit(tmp_path, MeshChanges(relayed=bundles[:4]), relay_log_on_disk=True)
    write = SessionTable.write

    def damaged(table, database, changes):
        monkeypatch.setattr(SessionTable, "write", write)
        raise sqlite3.DatabaseError("database disk image is malformed")

    monkeypatch.setattr(SessionTable, "write", damaged)
    with closing(Store(tmp_path, relay_log_on_disk=True)) as store:
        assert store.boot().first_boot
        store.commit(MeshChanges(relayed=bundles[4:]))
        store.checkpoint()
    assert boot(tmp_path, relay_log_on_disk=True).relayed == bundles[4:]


def test_damaged_database_that_cannot_be_renamed_is_reported(tmp_path, monkeypatch):
    def refused(path, to):
        raise OSError(errno.EPERM, "Operation not permitted", str(path), None, str(to))

    (tmp_path / DATABASE).write_bytes(b"no database" * 100)
    with monkeypatch.context() as patch, closing(Store(tmp_path)) as store:
        patch.setattr("pathlib.Path.replace", refused)
        with pytest.raises(StoreFailed, match=r"mesh.sqlite cannot be written: .*not permitted"):
            store.boot()
    assert boot(tmp_path).first_boot
