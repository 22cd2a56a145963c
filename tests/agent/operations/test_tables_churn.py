"""Short-lived keys displace no deletion, also beside release 0.10.0, which can share a state folder with this one."""

from itertools import count

import pytest

from sim.devices.releases import LAST, PRESENT, release
from sim.lives.fleet import DAY_S, run_fleet

pytestmark = pytest.mark.slow

_keys = count()


@pytest.fixture
def run_boards(monkeypatch):
    """Runs a story with one board for each release. A map has room for 5 tombstones, and 40 can be compacted."""

    def run(story, *names):
        try:
            codes = [release(each) for each in names]
        except ValueError:
            pytest.skip("needs the history of the repository")
        for code in codes:
            for module, limit, value in (
                ("retained_map", "RETAINED_ENTRIES_MAX", 0),
                ("retained_map", "TOMBSTONES_MIN", 5),
                ("compacted_tombstones", "TOMBSTONE_BUCKETS", 1),
                ("compacted_tombstones", "TOMBSTONES_PER_BUCKET", 40),
            ):
                monkeypatch.setattr(code.broker(f"mesh.retained_map.{module}"), limit, value)

        async def live(fleet):
            boards = [fleet.add(f"d{at}", code, is_leaf=False) for at, code in enumerate(codes)]
            for each in boards:
                await each.start()
            await fleet.wait(2)
            await story(fleet, *boards)
            assert not fleet.ledger.exceptions

        run_fleet(live, 1, codes, tags="")

    return run


def keys(board):
    return set(board.read(lambda device: device.records("cells")))


def retained(board):
    return board.device.node._mesh.retained


async def put(board, key, ttl_s=None):
    await board.process.spawn(board.device.put_record("cells", key, {"number": 1}, ttl_s=ttl_s))


async def remove(board, key):
    await board.process.spawn(board.device.remove_record("cells", key))


async def churn(fleet, board, number):
    """Let new keys be renewed once and expire, and then make the maps evict their tombstones."""
    for key in [f"brief-{next(_keys)}" for _ in range(number)] * 2:
        await put(board, key, 1)
    await fleet.wait(3)
    await put(board, "stays")
    await fleet.wait(1)


async def return_after_churn(fleet, expiries, writer, witness, neighbour, spare):
    """End four records in different ways while a spare is off, and start it after many expiries."""
    for key in "removed", "replaced", "reused":
        await put(spare, key)
    await put(writer, "shortened", 5 * DAY_S)
    await fleet.wait(1)
    await spare.end("stop")
    for key in "replaced", "replaced", "shortened", "brief":
        await put(writer, key, 1)
    await remove(writer, "removed")
    await remove(writer, "reused")
    await churn(fleet, writer, 10)
    await put(writer, "reused", 1)
    await churn(fleet, writer, expiries)

    # Afterwards no log has the removals.
    for each in writer, witness, neighbour:
        await each.end("kill")
    await spare.start()
    assert len(keys(spare)) == 4
    for each in witness, neighbour:
        await each.start()
    await fleet.wait(40)


@pytest.mark.long
@pytest.mark.parametrize(
    ("neighbour", "spare", "expiries"),
    [(PRESENT, PRESENT, 60), (PRESENT, LAST, 60), (LAST, LAST, 60)],
)
def test_spare_brings_back_nothing_that_has_ended(run_boards, neighbour, spare, expiries):
    async def story(fleet, writer, *boards):
        await return_after_churn(fleet, expiries, writer, *boards)
        assert [keys(each) for each in boards] == [{"stays"}] * 3
        assert len({retained(each).hash for each in boards}) == 1
        assert len({retained(each).compacted.fingerprint for each in boards}) == 1

    run_boards(story, PRESENT, PRESENT, neighbour, spare)


@pytest.mark.long_cases
@pytest.mark.parametrize("other", [PRESENT, LAST])
def test_expired_record_beats_an_older_one_that_its_writer_has_never_seen(run_boards, other):
    async def story(fleet, writer, isolated):
        fleet.split(isolated)
        await put(isolated, "both")
        await fleet.wait(20)
        await put(writer, "both", 1)
        await churn(fleet, writer, 30)
        fleet.heal(isolated)
        await fleet.wait(40)
        assert keys(writer) == keys(isolated) == {"stays"}

    run_boards(story, PRESENT, other)


@pytest.mark.long_cases
@pytest.mark.parametrize(
    ("before", "ends", "after"),
    [
        (LAST, ["stop"], PRESENT),
        (LAST, ["kill"], PRESENT),
        (PRESENT, ["stop"], LAST),
        (PRESENT, ["kill", "stop"], LAST),
    ],
)
def test_other_release_finds_all_records_lifetimes_and_tombstones(run_boards, before, ends, after):
    async def story(fleet, board, other):
        await other.end("stop")
        await churn(fleet, board, 30)
        await put(board, "ends", 20)
        compacted = retained(board).compacted
        tombstones = set(compacted.of_days(0, set(compacted.sums)))
        assert len(tombstones) >= 25
        for number, how in enumerate(ends, 1):
            await board.end(how)
            if number == len(ends):
                board.release = other.release
            await board.start()
        assert type(board.device) is type(other.device)
        assert not board.device.node.statistics().damaged_files
        assert {retained(board).compacted.get(key) for _, key, _ in tombstones} == tombstones
        assert keys(board) == {"stays", "ends"}
        await fleet.wait(22)
        assert keys(board) == {"stays"}

    run_boards(story, before, after)
