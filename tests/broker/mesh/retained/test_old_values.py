"""Values that are older than ten days, in a line of devices of which some run release 0.7.0."""

import pytest

from sim.devices.releases import PRESENT, release
from sim.lives.fleet import run_fleet

pytestmark = [pytest.mark.slow, pytest.mark.interpreted]

OLD = "0.7.0"


def run_line(story, *names, tags=""):
    """Run a story with one board for each release, of which each is linked only with those beside it."""
    try:
        codes = [release(each) for each in names]
    except ValueError:
        pytest.skip("needs the history of the repository")

    async def live(fleet):
        boards = [fleet.add(f"d{at}", code, is_leaf=False) for at, code in enumerate(codes)]
        fleet.neighbours_of = lambda board: [
            each for at, each in enumerate(boards) if abs(at - boards.index(board)) == 1
        ]
        for each in boards:
            await each.start()
        await fleet.wait(2)
        await story(fleet, *boards)
        assert not fleet.ledger.exceptions

    run_fleet(live, 1, codes, tags=tags)


def values(*boards):
    return {each.read(lambda it: it.node.retained_value("x")) or None for each in boards}


async def delete_while_off(fleet, spare, deleter):
    """Delete x at QoS 0, so that no log has the deletion."""
    await spare.publish("x", b"1", retain=True)
    await fleet.wait(1)
    await spare.end("stop")
    await deleter.process.spawn(deleter.device.publish("x", b"", qos=0, retain=True))
    await fleet.pass_days(12)


@pytest.mark.parametrize(("between", "tags"), [(1, "signed"), (2, "")])
def test_compacted_tombstone_reaches_a_spare_through_earlier_releases(between, tags):
    async def story(fleet, spare, old, *others):
        await delete_while_off(fleet, spare, old)
        received = []
        old.device.node.subscribe(received.extend)
        await spare.start()
        await fleet.wait(10)
        assert values(spare, old, *others) == {None}
        from_spare = {each.topic for each in received if each.origin == "d0" and each.payload}
        assert "flock/v1/home/status/d0" in from_spare
        assert "x" not in from_spare  # the deleted value has not returned even for a moment

    run_line(story, PRESENT, *[OLD] * between, PRESENT, tags=tags)


def test_spare_keeps_its_old_stamps_so_that_a_late_compacted_tombstone_still_counts():
    async def story(fleet, spare, near, far, witness):
        await delete_while_off(fleet, spare, near)
        await witness.end("stop")
        await spare.start()
        await spare.end("stop")
        await spare.start()
        await fleet.wait(20)
        assert values(spare) == {b"1"}
        await witness.start()
        await fleet.wait(25)
        assert values(spare, near, far, witness) == {None}

    run_line(story, PRESENT, OLD, OLD, PRESENT)


@pytest.mark.parametrize(("size", "tags"), [(1, "signed"), (300_000, "")])
def test_value_of_a_long_split_reaches_all_earlier_releases(size, tags):
    async def story(fleet, origin, *others):
        fleet.split(origin)
        await origin.publish("x", bytes(size), retain=True)
        await fleet.pass_days(12)
        await origin.end("stop")
        fleet.heal(origin)
        await origin.start()
        await fleet.wait(15)
        assert values(origin, *others) == {bytes(size)}

    run_line(story, PRESENT, OLD, OLD, tags=tags)


def test_downgraded_spare_device_remembers_its_long_absence():
    async def story(fleet, spare, origin, other):
        await fleet.pass_days(12)
        await spare.end("stop")
        await origin.publish("x", b"1", retain=True)
        await fleet.wait(1)
        await origin.end("stop")
        await fleet.pass_days(12)
        spare.release = release(PRESENT)
        await spare.start()
        await spare.end("stop")
        spare.release, fleet.neighbours_of = other.release, lambda _: [other]
        await spare.start()
        await fleet.wait(6)
        assert values(spare, other) == {b"1"}

    run_line(story, OLD, OLD, OLD)


def test_count_that_an_earlier_release_has_dropped_returns_to_its_world():
    async def story(fleet, origin, old, bench):
        fleet.split(bench)
        origin.turnstile.counts.put_nowait(("entry", 5))
        await fleet.pass_days(12)
        fleet.heal(bench)
        for _ in range(100):
            await fleet.wait(0.1)
            if old.device.node._mesh.statistics().counters.get("retained_dropped"):
                break
        else:
            pytest.fail("the earlier release has dropped nothing")
        await bench.end("stop")
        await fleet.wait(10)
        assert old.read(lambda it: it.world.snapshot().counts.get("entry")) == 5

    run_line(story, PRESENT, OLD, OLD)


@pytest.mark.long
def test_thousands_of_values_each_wait_for_their_compacted_tombstone():
    topics = [f"x/{number}" for number in range(3_000)]

    async def write(board, payload):
        for topic in topics:
            await board.device.publish(topic, payload, qos=0, retain=True)

    async def story(fleet, origin, _, witness):
        await origin.process.spawn(write(origin, b"1"))
        await fleet.wait(10)
        fleet.split(origin)
        await fleet.wait(10)
        await witness.process.spawn(write(witness, b""))
        await fleet.pass_days(12)
        fleet.heal(origin)
        await fleet.wait(60)
        for each in fleet.running:
            assert not each.read(lambda it: any(map(it.node.retained_value, topics)))

    run_line(story, PRESENT, OLD, PRESENT)


async def meet_bench_board(fleet, bench):
    """Connect a board that has run alone for twelve days, which makes earlier releases drop their old values."""
    await fleet.pass_days(12)
    fleet.heal(bench)
    await fleet.wait(15)


@pytest.mark.parametrize(
    ("line", "tags"),
    [
        ((PRESENT, PRESENT), "signed"),
        ((PRESENT, OLD, PRESENT), ""),
        ((OLD, PRESENT), "signed"),
        ((OLD, PRESENT, PRESENT), ""),
    ],
)
def test_origin_behind_an_upgraded_device_restores_a_dropped_value(line, tags):
    async def story(fleet, origin, *others):
        fleet.split(others[-1])
        await origin.publish("x", b"1", retain=True)
        await meet_bench_board(fleet, others[-1])
        assert values(origin, *others) == {b"1"}

    run_line(story, *line, OLD, OLD, tags=tags)


def test_origin_restores_a_dropped_value_once_it_has_been_back_for_ten_days():
    async def story(fleet, origin, old, bench):
        fleet.split(bench)
        await origin.publish("x", b"1", retain=True)
        await fleet.wait(1)
        await origin.end("stop")
        await fleet.pass_days(12)
        await origin.start()
        await meet_bench_board(fleet, bench)
        assert values(origin, old, bench) == {b"1"}

    run_line(story, PRESENT, OLD, OLD)


def test_origin_behind_an_upgraded_device_does_not_restore_a_deleted_value():
    async def story(fleet, origin, relay, old, witness):
        await origin.publish("x", b"1", retain=True)
        await fleet.wait(1)
        fleet.split(origin, relay)
        await fleet.wait(10)
        await witness.process.spawn(witness.device.publish("x", b"", qos=0, retain=True))
        await fleet.pass_days(12)
        fleet.heal(origin, relay)
        await fleet.wait(15)
        assert values(origin, relay, old, witness) == {None}

    run_line(story, PRESENT, PRESENT, OLD, PRESENT)
