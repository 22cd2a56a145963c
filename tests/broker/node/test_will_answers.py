"""An answer that a client is connected elsewhere cancels only the wills of that client's earlier connections."""

import asyncio

import pytest

from tests.broker.node.virtual_fleet import SILENT_S, Program, VirtualFleet
from tests.support.waiting import until

pytestmark = pytest.mark.virtual_time

HOUR_MS = 3_600_000
SETTLE_S = SILENT_S + 10


@pytest.fixture(params=[0, HOUR_MS, -HOUR_MS], ids=["right", "ahead", "behind"])
async def fleet(tmp_path, request):
    """Three linked devices. The clock of b may be wrong."""
    fleet = VirtualFleet(tmp_path, "abc", ["ab", "ac", "bc"], {"b": request.param})
    await asyncio.sleep(2)
    yield fleet
    await fleet.close()


def wills_at(fleet, device="c"):
    return fleet.heard[device]["p/lost"]


def hold_back_answers(fleet, device):
    """Keep a device from getting answers. Returns a function that delivers them late."""
    wills, held = fleet.nodes[device].clients.wills, []
    on_notice = wills.on_notice

    def hold(notice, *source):
        (held.append if notice.here else lambda each: on_notice(*each))((notice, *source))

    def deliver():
        assert held
        del wills.on_notice
        for each in held:
            on_notice(*each)

    wills.on_notice = hold
    return deliver


def is_due(fleet, device):
    return bool(fleet.nodes[device].clients.wills._due)


@pytest.mark.slow
async def test_late_answer_about_an_earlier_connection_does_not_cancel_a_will(fleet):
    program, deliver = Program(fleet, "p", retained=False), hold_back_answers(fleet, "a")
    program.connect("c")
    await asyncio.sleep(1)
    program.connect("b")
    await asyncio.sleep(SETTLE_S)  # c has asked, and b has answered
    program.connect("a")
    await asyncio.sleep(SETTLE_S)
    program.vanish()
    await until(lambda: is_due(fleet, "a"), "the loss")
    await asyncio.sleep(0.5)
    deliver()
    await asyncio.sleep(SETTLE_S)
    assert wills_at(fleet) == [b"lost 3"]


async def test_late_answer_of_a_device_that_has_died_since_does_not_cancel_a_will(tmp_path):
    fleet = VirtualFleet(tmp_path, "abc", ["ab", "ac", "bc"])
    program = Program(fleet, "p", retained=False)
    program.connect("b")
    await asyncio.sleep(2)
    deliver = hold_back_answers(fleet, "a")
    fleet._network._ends["a", "b"].close()  # a asks, b answers, and they link again
    await asyncio.sleep(2)
    fleet.kill("c")
    fleet.kill("b")
    await asyncio.sleep(3)
    deliver()
    await asyncio.sleep(SETTLE_S)
    await fleet.close()
    assert wills_at(fleet, "a") == [b"lost 1"]


@pytest.mark.slow
async def test_half_open_earlier_connection_does_not_cancel_the_will_of_a_later_one(fleet):
    program = Program(fleet, "p", retained=False)
    program.connect("b")
    program.vanish()
    await asyncio.sleep(1)
    program.connect("a")
    await asyncio.sleep(1)
    program.device = ""
    program._output.end()
    await asyncio.sleep(SETTLE_S)
    assert wills_at(fleet) == [b"lost 2"]


@pytest.mark.slow
@pytest.mark.parametrize("is_killed", [False, True])
@pytest.mark.parametrize("neighbours", ["ab", "ac"])
async def test_client_that_moves_and_soon_says_goodbye_has_no_will(tmp_path, neighbours, is_killed):
    fleet = VirtualFleet(tmp_path, "abc", [neighbours, "bc"], {"b": -HOUR_MS})
    program = Program(fleet, "p", retained=False)
    program.connect("a")
    await asyncio.sleep(2)
    program.vanish()
    if is_killed:
        fleet.kill("a")
    await asyncio.sleep(0.5)
    program.connect("b")
    await asyncio.sleep(0.5)
    program.say_goodbye()
    await asyncio.sleep(SETTLE_S)
    await fleet.close()
    assert wills_at(fleet) == []


@pytest.mark.slow_cases
async def test_namesake_that_came_and_went_does_not_cancel_the_will_of_a_client(fleet):
    program, namesake = Program(fleet, "p", retained=False), Program(fleet, "p", retained=False)
    program.connect("a")
    await asyncio.sleep(1)
    namesake.connect("b")
    namesake.say_goodbye()
    await asyncio.sleep(1)
    program.vanish()
    await asyncio.sleep(SETTLE_S)
    assert wills_at(fleet) == [b"lost 1"]


@pytest.mark.slow
async def test_will_after_a_restart_is_not_taken_for_a_copy_of_an_earlier_one(fleet):
    program = Program(fleet, "p", retained=False)
    for _ in range(2):
        program.connect("a")
        program.vanish()
        await asyncio.sleep(SETTLE_S)
        fleet.kill("a")
        fleet.boot("a")
        await asyncio.sleep(5)
    assert wills_at(fleet) == [b"lost 1", b"lost 2"]


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("down_s", [5, 60])
@pytest.mark.parametrize("edges", [["ab"], ["ab", "ac", "bc"]], ids=["two", "three"])
async def test_device_that_returns_publishes_no_will_of_a_client_that_said_goodbye_elsewhere(
    tmp_path, edges, down_s
):
    fleet = VirtualFleet(tmp_path, sorted(set("".join(edges))), edges)
    program = Program(fleet, "p", retained=False)
    program.connect("a")
    await asyncio.sleep(2)
    fleet.kill("a")
    await asyncio.sleep(4.5)
    program.connect("b")
    program.say_goodbye()
    await asyncio.sleep(down_s - 4.5)
    fleet.boot("a")
    await asyncio.sleep(SETTLE_S)
    await fleet.close()
    assert wills_at(fleet, "b") == []


@pytest.mark.slow_cases
async def test_will_keeps_its_id_over_a_restart(fleet):
    Program(fleet, "p").connect("a")
    await asyncio.sleep(1)
    (held,) = fleet.nodes["a"].clients.wills.all_wills()
    fleet.kill("a")
    fleet.boot("a")
    assert [each.number for each in fleet.nodes["a"].clients.wills.all_wills()] == [held.number]
