"""The delivery log on disks that lose power, fill up or are damaged, and with clocks that jump."""

import errno
import shutil
import sqlite3
import threading
from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from flockmq_broker.base.errors import StoreFailed
from flockmq_broker.base.files import journal
from flockmq_broker.base.runtime import wall_clock
from flockmq_broker.mesh.events import MeshChanges, OwnBundle
from flockmq_broker.storage.delivery_log import clock, entries, segments
from flockmq_broker.storage.delivery_log.entry import decode_entries
from flockmq_broker.storage.delivery_log.log import LOSSES_MAX, DeliveryLog
from flockmq_broker.storage.delivery_log.losses import CursorKind, LossCause
from flockmq_broker.storage.store.database import Database
from flockmq_broker.storage.store.replay import replay
from flockmq_broker.storage.store.session_journal import SessionChanges
from flockmq_broker.storage.store.state_store import Store
from tests.broker.storage.delivery_log.logs import Stored, drain, numbered
from tests.support.power import SECTOR_BYTES, FullDisk
from tests.support.waiting import DEADLINE_S

SMALL = {"log_bytes_max": 16 * 100_000}
"""Segments of 100 kB."""
HOUR_MS = 3_600_000


def files(folder):
    return sorted(folder.glob("mesh.log.*"))


def losses(stored):
    return [(each.name, each.messages, each.cause) for each in stored.log.losses]


def fails(code):
    def fail(*_):
        raise OSError(code, "it fails")

    return fail


@pytest.mark.slow
async def test_entries_survive_kills_before_and_after_checkpoints(tmp_path):
    for number in range(6):
        with Stored(tmp_path, **SMALL) as stored:
            cursor = stored.cursor()
            assert cursor.waiting == number * 700 - number * 100
            stored.add(range(number * 700, number * 700 + 700), cursor)
            cursor.advance((await cursor.read(0, 100)).entries)
            stored.checkpoint() if number % 2 else stored.commit()
    with Stored(tmp_path, **SMALL) as stored:
        assert await drain(stored.cursor()) == list(range(600, 4200))
        await stored.upkeep.enforce_limits()
        assert (files(tmp_path), losses(stored)) == ([], [])
    with Stored(tmp_path, **SMALL) as stored:  # positions go on without any file
        assert stored.log.entries.end == 4201


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
async def test_power_cut_while_a_segment_is_written_loses_nothing(tmp_path, monkeypatch, seed):
    random, state, cuts = Random(seed), tmp_path / "state", []
    with Stored(state, **SMALL) as stored:
        cursor = stored.cursor()
        stored.add(range(300), cursor)
        stored.checkpoint()
        synced = {path.name: path.stat().st_size for path in files(state)}

        def cut_power(_):
            """Keep the disk as it may be before this sync: any sector since the last one is missing."""
            cuts.append(shutil.copytree(state, tmp_path / f"cut-{len(cuts)}"))
            for path in files(cuts[-1]):
                data, start = bytearray(path.read_bytes()), synced.get(path.name, 0)
                synced[path.name] = len(data)
                if start < len(data):
                    at = random.randrange(start, len(data))
                    size = min(len(data) - at, SECTOR_BYTES)
                    data[at : at + size] = bytes(size)
                    path.write_bytes(data if seed % 2 else data[: random.randint(start, len(data))])

        stored.add(range(300, 2500), cursor)
        monkeypatch.setattr(segments, "_sync", cut_power)
        stored.checkpoint()
        monkeypatch.undo()
    assert len(cuts) >= 2
    for cut in cuts:
        with Stored(cut, **SMALL) as stored:
            assert await drain(stored.cursor()) == list(range(2500))
            assert losses(stored) == []


@pytest.mark.slow
@pytest.mark.parametrize("how", ["bit", "deleted", "emptied", "index"])
@pytest.mark.parametrize("when", ["running", "stopped"])
async def test_log_says_how_much_it_lacks_and_gives_the_rest(tmp_path, how, when):
    def damage():
        path = files(tmp_path)[1]
        data = bytearray(path.read_bytes())
        data[-10 if how == "index" else 1000] ^= 1
        path.unlink() if how == "deleted" else path.write_bytes(b"" if how == "emptied" else data)

    async def check(stored):
        found = await drain(stored.cursor())
        assert found == sorted(set(found))
        assert (found[0], found[-1]) == (0, 2999)
        missing = 3000 - len(found)
        assert losses(stored) == ([] if how == "index" else [("r", missing, LossCause.DAMAGED)])
        assert missing < 1500  # one segment at most

    with Stored(tmp_path, **SMALL) as stored:
        stored.add(range(3000), stored.cursor())
        stored.log.store_counts()
        stored.checkpoint()
        damage()
        if when == "running":
            await stored.upkeep.enforce_limits()
            await check(stored)
            return
    with Stored(tmp_path, **SMALL) as stored:
        await check(stored)


async def test_too_many_open_files_lose_nothing(tmp_path, monkeypatch):
    monkeypatch.setattr(entries, "RETRY_S", 0)
    real_open, attempts = Path.open, []

    def open_at_last(path, mode):
        attempts.append(path)
        return fails(errno.EMFILE)() if len(attempts) < 4 else real_open(path, mode)

    with Stored(tmp_path) as stored:
        stored.add(range(10), stored.cursor())
        stored.checkpoint()
        with monkeypatch.context() as patch:
            patch.setattr(Path, "open", open_at_last)
            with pytest.raises(OSError, match="it fails"):
                stored.segments.reduce(stored.segments.all[0], 1)
            assert await drain(stored.cursor()) == list(range(10))


async def test_long_record_is_not_encoded_in_each_turn_on_a_full_disk(tmp_path, monkeypatch):
    monkeypatch.setattr(f"{Store.__module__}.RETRY_S", DEADLINE_S)
    disk = FullDisk(monkeypatch, tmp_path)
    with Stored(tmp_path) as stored:
        disk.room = 0
        stored.add(range(20), stored.cursor(), size=100_000)
        assert not stored.commit()
        disk.room = None
        assert not stored.commit()
        stored.store.checkpoint()
        assert stored.commit()
    with Stored(tmp_path) as stored:
        assert await drain(stored.cursor()) == list(range(20))


async def test_backlog_survives_a_damaged_database(tmp_path):
    with Stored(tmp_path) as stored:
        stored.add(range(10), stored.cursor())
        stored.checkpoint()
        stored.add(range(10, 20), stored.cursor())
        stored.commit()
    with closing(sqlite3.connect(tmp_path / "mesh.sqlite")) as database, database:
        database.execute("INSERT INTO passed VALUES ('a', 0, 'no number', 0)")
    with Stored(tmp_path) as stored:
        assert stored.store.damaged
        assert await drain(stored.cursor()) == list(range(20))


async def test_full_disk_keeps_what_memory_holds_and_names_the_gap(tmp_path, monkeypatch):
    monkeypatch.setattr(entries, "UNSTORED_BYTES_MAX", 10_000)
    disk = FullDisk(monkeypatch, tmp_path)
    with Stored(tmp_path) as stored:
        cursor, disk.room = stored.cursor(), 0
        for start in range(0, 300, 100):
            stored.add(range(start, start + 100), cursor)
            assert not stored.commit()
        disk.room = None
        assert stored.commit()
        stored.add([300], cursor)
        stored.commit()
    with Stored(tmp_path) as stored:
        assert losses(stored) == [("r", 200, LossCause.NOT_STORED)]
        assert await drain(stored.cursor()) == [*range(100), 300]


@pytest.mark.slow
async def test_full_disk_gets_room_but_keeps_what_was_read_last(tmp_path, monkeypatch):
    """A session may only have queued these messages, and its queue cannot be stored."""
    disk = FullDisk(monkeypatch, tmp_path)
    with Stored(tmp_path, **SMALL) as stored:
        stored.add(range(5000), cursor := stored.cursor())
        stored.checkpoint()
        before, disk.room = len(files(tmp_path)), 0
        await drain(cursor)
        await stored.upkeep.enforce_limits()
        assert len(files(tmp_path)) < before
    disk.room = None
    with Stored(tmp_path, **SMALL) as stored:
        assert (await drain(stored.cursor()))[-500:] == list(range(4500, 5000))


async def test_segment_that_cannot_be_written_is_written_by_the_next_checkpoint(
    tmp_path, monkeypatch
):
    with Stored(tmp_path) as stored:
        cursor = stored.cursor()
        for start in (0, 100):
            stored.add(range(start, start + 100), cursor)
            changes = stored.log.take()
            stored.store.commit(None, SessionChanges(False, True, [], changes))
            stored.log.entries.put_back(changes)  # as after a sync that has failed
            stored.commit()
            with monkeypatch.context() as patch:
                patch.setattr(segments, "_sync", fails(errno.ENOSPC))
                with pytest.raises(StoreFailed, match=r"delivery log .* cannot be written"):
                    stored.store.checkpoint()
            assert len((await cursor.read(0)).entries) == 100
            stored.checkpoint()
    with Stored(tmp_path) as stored:
        assert await drain(stored.cursor()) == list(range(200))


async def test_backlog_is_read_from_a_disk_that_cannot_be_written(tmp_path, monkeypatch):
    with Stored(tmp_path) as stored:
        stored.add(range(100), stored.cursor())
        stored.checkpoint()
        stored.add(range(100, 200), stored.cursor())
        stored.commit()

    def read_only(path, **options):
        if path.parent == tmp_path:
            raise OSError(errno.EROFS, "Read-only file system")
        return Database(path, **options)

    monkeypatch.setattr(f"{Store.__module__}.Database", read_only)
    with Stored(tmp_path) as stored:
        cursor = stored.cursor()
        stored.add(range(200, 300), cursor)
        assert not stored.commit()
        assert cursor.waiting == 300
        await cursor.skip_to(151)
        monkeypatch.undo()
        stored.store.checkpoint()
        stored.checkpoint()
    with Stored(tmp_path) as stored:
        assert await drain(stored.cursor()) == list(range(150, 300))


async def test_slow_disk_delays_neither_commits_nor_cursors(tmp_path, monkeypatch):
    writes, goes_on = threading.Event(), threading.Event()
    with Stored(tmp_path) as stored:
        cursor = stored.cursor()
        stored.add(range(100), cursor)
        stored.checkpoint()
        stored.add(range(100, 200), cursor)
        stored.commit()
        monkeypatch.setattr(segments, "_sync", lambda _: (writes.set(), goes_on.wait(DEADLINE_S)))
        checkpoint = threading.Thread(target=stored.store.checkpoint)
        checkpoint.start()
        assert writes.wait(DEADLINE_S)
        stored.add(range(200, 300), cursor)
        assert stored.commit()
        stored.store.sync()
        assert await drain(cursor) == list(range(300))
        assert checkpoint.is_alive()
        goes_on.set()
        checkpoint.join()


@pytest.mark.slow
async def test_cursor_of_everything_that_never_reads_loses_only_its_own(tmp_path):
    with Stored(tmp_path, **SMALL) as stored:
        everything, rare = stored.cursor("everything"), stored.cursor("rare")
        for number in range(0, 8000, 100):
            stored.add([number], everything, rare, size=1000)
            stored.add(range(number + 1, number + 100), everything, size=1000)
            if number % 400 == 300:
                stored.checkpoint()
                await stored.upkeep.enforce_limits()
                assert sum(path.stat().st_size for path in files(tmp_path)) <= 1_600_000
        assert len(files(tmp_path)) < 25
    with Stored(tmp_path, **SMALL) as stored:
        assert await drain(stored.cursor("rare")) == list(range(0, 8000, 100))
        ((name, lost, cause),) = losses(stored)
        assert (name, cause) == ("everything", LossCause.LOG_FULL)
        assert await drain(stored.cursor("everything")) == list(range(lost, 8000))
        assert lost < 7000


async def test_log_stops_growing_on_a_disk_that_others_fill(tmp_path, monkeypatch):
    monkeypatch.setattr("flockmq_broker.storage.delivery_log.retention.SMALL_BYTES", 1)
    monkeypatch.setattr("flockmq_broker.storage.delivery_log.retention.FREE_BYTES_MIN", 1 << 60)
    with Stored(tmp_path, **SMALL) as stored:
        stored.add(range(1000), stored.cursor(), size=1000)
        stored.checkpoint()
        await stored.upkeep.enforce_limits()
        assert losses(stored) == []
        size_bytes = stored.segments.size_bytes
        stored.add(range(1000, 1300), stored.cursor(), size=1000)
        stored.checkpoint()
        await stored.upkeep.enforce_limits()
        assert 0.7 * size_bytes < stored.segments.size_bytes <= size_bytes == stored.log.bytes_max


class Clocks:
    """The clocks of a machine."""

    def __init__(self, monkeypatch):
        self.wall_ms, self.running_ms = 1_800_000_000_000, 0
        monkeypatch.setattr(clock, "_running_ms", lambda: self.running_ms)
        monkeypatch.setattr(clock.time, "time_ns", lambda: self.wall_ms * 1_000_000)

    def wait(self, hours):
        self.wall_ms += int(hours * HOUR_MS)
        self.running_ms += int(hours * HOUR_MS)


async def test_times_of_this_boot_follow_a_clock_that_is_set(tmp_path, monkeypatch):
    clocks = Clocks(monkeypatch)
    began_ms = clocks.wall_ms
    with Stored(tmp_path) as stored:
        stored.add([0], stored.cursor())
        stored.commit()
    monkeypatch.setattr(wall_clock, "machine_boot", lambda: "the next boot")
    with Stored(tmp_path) as stored:  # three days later, but it does not know yet
        stored.add([1], stored.cursor())
        clocks.wall_ms += 72 * HOUR_MS
        stored.log.follow_clock()
        stored.add([2], stored.cursor())
        stored.checkpoint()
    with Stored(tmp_path) as stored:
        cursor = stored.cursor()
        found = (await cursor.read(0)).entries
        assert [each.at_ms for each in found] == [began_ms, clocks.wall_ms, clocks.wall_ms]
        assert await cursor.position_at(clocks.wall_ms - HOUR_MS) == found[1].position


async def test_old_entries_go_but_not_for_a_clock_that_is_wrong_for_a_while(tmp_path, monkeypatch):
    clocks = Clocks(monkeypatch)
    with Stored(tmp_path) as stored:
        stored.add(range(10), stored.cursor(keep_s=7200))
        stored.commit()
    with Stored(tmp_path) as stored:
        cursor = stored.cursor(keep_s=7200)
        for years in (10, -10):
            clocks.wall_ms += years * 8760 * HOUR_MS
            await stored.upkeep.enforce_limits()
            clocks.wait(0.6)
        stored.add(range(10, 20), cursor)
        await stored.upkeep.enforce_limits()
        assert cursor.waiting == 20
        clocks.wait(1.5)
        await stored.upkeep.enforce_limits()
        assert losses(stored) == [("r", 10, LossCause.TOO_OLD)]
        assert await drain(cursor) == list(range(10, 20))


async def test_cursor_that_nobody_asks_for_any_more_goes_with_its_last_entry(tmp_path, monkeypatch):
    clocks = Clocks(monkeypatch)
    with Stored(tmp_path) as stored:
        stored.add(range(10), stored.cursor(keep_s=3600))
        stored.commit()
    with Stored(tmp_path) as stored:
        await stored.upkeep.enforce_limits()
        assert stored.log.cursors
        clocks.wait(2)
        await stored.upkeep.enforce_limits()
        assert (stored.log.cursors, files(tmp_path)) == ({}, [])


async def test_checkpoint_writes_only_what_a_cursor_has_not_passed(tmp_path):
    with Stored(tmp_path) as stored:
        quick, slow = stored.cursor("quick"), stored.cursor("slow")
        stored.add(range(10), quick)
        assert await drain(quick) == list(range(10))
        stored.checkpoint()
        assert files(tmp_path) == []
        stored.add(range(10, 20), quick, slow)
        stored.add(range(20, 30), quick)
        await drain(quick)
        slow.advance((await slow.read(0, 5)).entries)
        stored.checkpoint()
        (segment,) = stored.segments.all
        assert [each.clock for each in stored.segments.entries_of(segment)] == list(range(15, 20))
        stored.add([30], quick, slow)
        assert stored.commit()
        assert not stored.log.entries._batches[1:], "what was left out takes no memory"
    with Stored(tmp_path) as stored:
        assert await drain(stored.cursor("quick")) == [30]
        assert await drain(stored.cursor("slow")) == [*range(15, 20), 30]
        assert losses(stored) == []


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("move", ["not stored", "refused", "not synced", "synced"])
async def test_power_cut_at_any_step_of_a_checkpoint_skips_nothing(tmp_path, monkeypatch, move):
    """What a cursor has passed is left out only if no power cut can put it back."""
    state, cuts, synced = tmp_path / "state", [], {}

    def cut_before(step):
        def cut_power(*arguments):
            cuts.append(shutil.copytree(state, tmp_path / f"cut-{len(cuts)}"))
            for name, size_bytes in synced.items():
                if (path := cuts[-1] / name).exists():
                    path.write_bytes(path.read_bytes()[:size_bytes])
            return step(*arguments)

        return cut_power

    def sync(file):
        if move == "not synced":
            raise OSError(errno.EIO, "it fails")
        synced.clear()

    with Stored(state, **SMALL) as stored:
        cursor = stored.cursor()
        stored.add(range(1500), cursor)
        assert stored.commit()
        stored.store.sync()
        synced.update({each.path.name: each.size_bytes for each in stored.store._journals})
        cursor.advance((await cursor.read(0, 100)).entries)
        if move == "refused":
            with monkeypatch.context() as full:
                full.setattr(journal, "_write", fails(errno.ENOSPC))
                assert not stored.commit()
        elif move != "not stored":
            assert stored.commit()
        monkeypatch.setattr(journal, "_sync", cut_before(sync))
        monkeypatch.setattr(segments, "_sync", cut_before(segments._sync))
        monkeypatch.setattr(Database, "write", cut_before(Database.write))
        monkeypatch.setattr(journal.Journal, "close", cut_before(journal.Journal.close))
        stored.store.checkpoint()
        monkeypatch.undo()
    firsts = []
    for cut in (*cuts, state):
        with Stored(cut, **SMALL) as stored:
            found = await drain(stored.cursor())
            assert found in (list(range(1500)), list(range(100, 1500)))
            assert losses(stored) == []
            firsts.append(found[0])
    assert len(cuts) >= 4 and firsts == sorted(firsts)
    assert (firsts[0], firsts[-1]) == (0, 100 if "synced" in move else 0)


@pytest.mark.slow
async def test_own_message_is_in_its_record_once_and_survives_a_cut_at_any_byte(tmp_path):
    state, ends = tmp_path / "state", []
    with Stored(state) as stored:
        cursor = stored.cursor()
        for number in range(3):
            stored.add([number], cursor)
            changes = MeshChanges(own=[OwnBundle(5, (1, number + 1), b"head", numbered(number))])
            stored.store.commit(changes, SessionChanges(False, True, [], stored.log.take()))
            ends.append(stored.store._journals[-1].size_bytes)
    (path,) = state.glob("mesh.journal.*")
    data = path.read_bytes()
    assert [data.count(numbered(number)[8:]) for number in range(3)] == [1, 1, 1]
    for size_bytes in range(ends[0], ends[-1] + 1):
        for rest in (b"", bytes(ends[-1] - size_bytes)):
            path.write_bytes(data[:size_bytes] + rest)
            found = replay([path])
            logged = [
                e.payload for each in found.sessions.log.batches for e in decode_entries(each)
            ]
            assert logged == [own.body for own in found.changes.own]
            assert len(logged) >= sum(end <= size_bytes for end in ends)
            assert not found.damaged
    path.write_bytes(data)
    with Stored(state) as stored:
        assert await drain(stored.cursor()) == [0, 1, 2]


def test_sessions_that_expire_push_out_no_other_loss_and_silence_none(caplog):
    log = DeliveryLog()

    def lose(names, cause):
        for name in names:
            log.lose(CursorKind.CLIENT, str(name), 1, (0, 0), cause)
        return [each.name for each in log.losses]

    lose(["first"], LossCause.LOG_FULL)
    lose(range(100), LossCause.EXPIRED)
    newest = map(str, range(102 - LOSSES_MAX, 100))
    assert lose(["second"], LossCause.LOG_FULL) == ["first", *newest, "second"]
    assert [each.args[1] for each in caplog.records] == ["first", "second"]
    others = lose(range(100), LossCause.LOG_FULL)
    assert (
        others == lose(["late"], LossCause.EXPIRED) == list(map(str, range(100 - LOSSES_MAX, 100)))
    )
