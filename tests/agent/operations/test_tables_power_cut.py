"""After a boot with a wrong time, records end as on the neighbours once the clock is synchronised."""

import pytest

from sim.devices.releases import PRESENT, release
from sim.lives.fleet import DAY_S, run_fleet

pytestmark = pytest.mark.slow

OFF_S = 60


def keys(board):
    return list(board.read(lambda device: device.records("cells")))


async def put(board, key, ttl_s):
    await board.process.spawn(board.device.put_record("cells", key, {"number": 1}, ttl_s=ttl_s))


async def cut_power(fleet, error_before_s=0, **lifetimes_s):
    """Let the first board put records, and leave the second without power for OFF_S."""
    boards = writer, cut = [fleet.add(name, release(PRESENT), is_leaf=False) for name in "ab"]
    await fleet.set_clock(cut, error_before_s)
    for each in boards:
        await each.start()
    await fleet.wait(3)
    for key, ttl_s in lifetimes_s.items():
        await put(writer, key, ttl_s)
    await fleet.wait(7)
    await cut.end("power")
    await fleet.wait(OFF_S)
    return boards


async def boot(fleet, board, error_s):
    """Start a board. With a negative error, its clock has also stood still while it was off."""
    await fleet.set_clock(board, error_s)
    await board.start()
    await fleet.wait(5)


@pytest.mark.long
@pytest.mark.parametrize("tags", ["", "signed"])
@pytest.mark.parametrize("error_s", [-1, 600], ids=["no real-time clock", "ahead"])
def test_synchronised_clock_measures_the_power_cut(error_s, tags):
    async def story(fleet):
        writer, cut = await cut_power(fleet, brief=50, lasting=100, removed=100)
        await boot(fleet, cut, error_s)
        await writer.connect_agent(("table/cells/removed/remove", b""))
        await fleet.wait(1)
        await fleet.set_clocks_right()
        await fleet.wait(2)
        assert keys(writer) == keys(cut) == ["lasting"]

        # Only the corrected disk can supply the record now.
        await writer.end("stop")
        writer.lose_state(None)
        await cut.end("kill")
        await cut.start()
        await writer.start()
        for wait_s, expected in (18, ["lasting"]), (9, []):
            await fleet.wait(wait_s)
            assert keys(writer) == keys(cut) == expected

    run_fleet(story, 1, [release(PRESENT)], tags=tags)


@pytest.mark.long
def test_clock_that_boots_weeks_ahead_deletes_no_record_of_its_neighbour():
    async def story(fleet):
        writer, cut = await cut_power(fleet, lasting=5 * DAY_S)
        await boot(fleet, cut, 14 * DAY_S)
        await fleet.pass_days(1)
        await fleet.wait(70)
        assert keys(writer) == ["lasting"]
        await fleet.set_clocks_right()
        assert keys(cut) == ["lasting"]

    run_fleet(story, 1, [release(PRESENT)], tags="")


@pytest.mark.long
def test_tombstone_is_compacted_although_the_clock_is_never_synchronised():
    async def story(fleet):
        boards = _, cut = await cut_power(fleet, brief=50)
        await boot(fleet, cut, 1)
        await fleet.pass_days(11)
        await fleet.wait(70)
        topic = f"flock/v1/{cut.device.world.site}/table/cells/brief"
        assert [each.device.node.ingress.retained_entry(topic) for each in boards] == [None, None]

    run_fleet(story, 1, [release(PRESENT)], tags="")


def test_neighbour_whose_clock_is_ahead_ends_no_record():
    async def story(fleet):
        writer, cut = await cut_power(fleet, lasting=200)
        await fleet.set_clock(writer, 600)
        await boot(fleet, cut, -1)
        assert keys(cut) == ["lasting"]

    run_fleet(story, 1, [release(PRESENT)], tags="")


def test_lag_from_before_the_power_cut_ends_no_record():
    async def story(fleet):
        _, cut = await cut_power(fleet, -600, lasting=200)
        await boot(fleet, cut, -600)
        await fleet.set_clocks_right()
        await fleet.wait(2)
        assert keys(cut) == ["lasting"]

    run_fleet(story, 1, [release(PRESENT)], tags="")


def test_clock_that_boots_days_behind_renews_no_lifetime():
    def obstacles(board):
        return [name for _, name in board.read(lambda device: device.world.snapshot().obstacles)]

    async def story(fleet):
        board = fleet.add("a", release(PRESENT), is_leaf=False)
        await board.start()
        for name, ttl_s in ("expired", 30), ("lasting", 80):
            await put(board, name, ttl_s)
            rock = b'{"kind": "rock", "x": 1, "y": 1, "ttl_s": %d}' % ttl_s
            await board.connect_agent((f"obstacle/{name}/report", rock))
            await fleet.wait(1)
        await fleet.wait(50)
        await board.end("power")
        await boot(fleet, board, -3 * DAY_S)
        assert obstacles(board) == keys(board) == ["lasting"]
        await board.end("kill")
        await board.start()
        for wait_s, expected in (5, ["lasting"]), (40, []):
            await fleet.wait(wait_s)
            assert obstacles(board) == keys(board) == expected

    run_fleet(story, 1, [release(PRESENT)], tags="")


@pytest.mark.parametrize("restarts", [False, True])
def test_new_board_does_not_get_an_ended_record_from_the_log(restarts):
    async def story(fleet):
        writer = fleet.add("a", release(PRESENT), is_leaf=False)
        await writer.start()
        for key, ttl_s in ("brief", 50), ("lasting", 200):
            await put(writer, key, ttl_s)
            await fleet.wait(4)
        await writer.end("power")
        await fleet.wait(OFF_S)
        await boot(fleet, writer, -1)
        assert keys(writer) == ["brief", "lasting"]
        await fleet.set_clocks_right()
        await fleet.wait(2)
        if restarts:
            await writer.end("stop")
            await writer.start()
        await boot(fleet, new := fleet.add("new", release(PRESENT), is_leaf=False), 0)
        assert keys(writer) == keys(new) == ["lasting"]

    run_fleet(story, 1, [release(PRESENT)], tags="")
