"""`flockmq.testing`: a fleet in one process, and virtual time."""

import asyncio
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor

import aiomqtt
import pytest

import flockmq
from flockmq.testing import LocalFleet, run, until

ROBOT = {"device": "robot", "sensor": {"factory": "flockmq.examples.robot:make"}}


async def payloads(stream):
    """Return what has arrived in a stream."""
    found = []
    while True:
        try:
            found.append((await asyncio.wait_for(anext(stream), 0.01)).payload)
        except TimeoutError:
            return found


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_fleet_has_agreed_within_a_tenth_of_a_second_of_waiting():
    async with LocalFleet(*"abcde") as fleet:
        assert asyncio.get_running_loop().time() < 0.1
        for name in "bcde":
            await fleet["a"].linked(name, timeout=0)


@pytest.mark.parametrize("runner", [run, asyncio.run])
def test_killed_node_starts_again_with_what_it_had_stored(runner, tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))

    async def story():
        async with LocalFleet("a", "b") as fleet:
            fleet.cut("a")
            await fleet["a"].publish("door", "open", qos=1, retain=True)
            await fleet.kill("a")
            await fleet.heal()
            assert fleet["b"].retained_value("door") is None
            await fleet.restart("a")
            assert fleet["b"].retained_value("door") == b"open"

    runner(story())
    assert list(tmp_path.iterdir()) == []


@pytest.mark.slow_cases
@pytest.mark.parametrize("seconds", [0.5, 60])
@pytest.mark.virtual_time
async def test_cut_holds_messages_up_until_it_is_healed(seconds):
    async with LocalFleet("a", "b", "c") as fleet:
        heard = {name: fleet[name].messages("door") for name in "bc"}
        fleet.cut("a", "b")
        await fleet["a"].publish("door", "open", qos=1)
        await asyncio.sleep(seconds)
        assert [await payloads(heard[name]) for name in "bc"] == [[b"open"], []]
        await fleet.heal()
        assert [await payloads(heard[name]) for name in "bc"] == [[], [b"open"]]


@pytest.mark.virtual_time
async def test_only_the_given_links_exist():
    async with LocalFleet("a", "b", "c", links=[("a", "b"), ("b", "c")]) as fleet:
        await fleet["a"].publish("door", "open", retain=True)
        await fleet.agreed()
        assert fleet["c"].retained_value("door") == b"open"
        await fleet.kill("b")
        await fleet["a"].publish("door", "shut", retain=True)
        await fleet.agreed()
        assert fleet["c"].retained_value("door") == b"open"


@pytest.mark.virtual_time
async def test_killed_node_says_no_goodbye_so_its_will_is_published():
    async with LocalFleet("a") as fleet:
        await fleet.add("b", will=flockmq.Will("b", "offline", retain=True))
        await asyncio.sleep(1)
        await fleet.kill("b")
        await until(lambda: fleet["a"].retained_value("b") == b"offline", timeout=20)


@pytest.mark.virtual_time
async def test_program_dies_and_starts_again_with_its_node():
    lives = []

    async def program(node):
        lives.append(node)
        try:
            await asyncio.Event().wait()
        finally:
            lives.remove(node)

    async with LocalFleet("a") as fleet:
        fleet.run("a", program)
        await fleet.restart("a")
        assert lives == [fleet["a"]]
        await fleet.kill("a")
        assert lives == []


@pytest.mark.virtual_time
async def test_program_that_fails_fails_the_test():
    async def program(node):
        raise ZeroDivisionError

    async def story():
        async with LocalFleet("a") as fleet:
            fleet.run("a", program)
            await fleet.agreed()

    with pytest.raises(ZeroDivisionError):
        await story()


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_whole_devices_know_each_others_first_readings_and_notice_a_loss():
    async with LocalFleet() as fleet:
        desk = await fleet.add_device({"device": "desk"})
        await fleet.add_device(ROBOT)
        assert desk.readings["robot", "battery"]["charge_percent"] == 80
        await asyncio.sleep(3)
        await fleet.kill("robot")
        await until(lambda: desk.world.snapshot().states(time.monotonic_ns())["robot"] == "lost")
        await fleet.restart("robot")
        assert fleet.device("robot").world.snapshot().status["desk"].state == "up"


@pytest.mark.virtual_time
async def test_mqtt_client_takes_part_on_virtual_time():
    async with (
        LocalFleet("a", "b") as fleet,
        aiomqtt.Client("127.0.0.1", fleet["a"].port) as client,
    ):
        await client.publish("door", "open", qos=1, retain=True)
        await fleet.agreed()
        assert fleet["b"].retained_value("door") == b"open"


@pytest.mark.virtual_time
async def test_clocks_follow_virtual_time_and_are_real_again_afterwards():
    real = time.time, time.monotonic

    before = time.time(), time.monotonic()
    await asyncio.sleep(600)
    await asyncio.wait_for(asyncio.to_thread(time.sleep, 0.01), 60)
    assert [
        round(now() - then) for now, then in zip((time.time, time.monotonic), before, strict=True)
    ] == [600, 600]
    assert (time.time, time.monotonic) == real


def test_waiting_in_vain_ends():
    with pytest.raises(TimeoutError, match="still waiting after 3600 s of virtual time"):
        run(asyncio.Event().wait())
    with pytest.raises(AssertionError, match="timed out after 60 s waiting for: a miracle"):
        run(until(lambda: False, "a miracle"))


def test_mistakes_are_named():
    async def story():
        with pytest.raises(flockmq.NotStarted, match="async with"):
            LocalFleet("a")["a"]
        for wrong, text in [
            (["a", "a"], "already has a member named a"),
            ([["a", "b"]], "not a valid id"),
        ]:
            with pytest.raises(flockmq.ConfigError, match=text):
                LocalFleet(*wrong)
        with pytest.raises(flockmq.ConfigError, match="two devices for each"):
            LocalFleet("ab", "cd", links=("ab", "cd"))
        async with LocalFleet("a", "b") as fleet:
            with pytest.raises(flockmq.ConfigError, match="has no 'c'; it has: a, b"):
                fleet.cut("c")
            with pytest.raises(TypeError, match="the function itself"):
                fleet.run("a", asyncio.sleep(1))
            with pytest.raises(TypeError, match="lambda"):
                await until(True)
            with pytest.raises(TypeError, match="will is"):
                await fleet.add("c", will="offline")
            await fleet.add("c")
            await fleet.kill("a")
            with pytest.raises(flockmq.ConfigError, match="a was killed"):
                fleet["a"]

    run(story())
    with pytest.raises(TypeError, match="call the function"):
        run(story)


@pytest.mark.virtual_time
async def test_clock_does_not_jump_while_the_executor_shuts_down():
    """Python 3.13 gives the threads 300 s, and warns if the loop's clock passes that."""
    loop = asyncio.get_running_loop()
    executor = ThreadPoolExecutor()
    loop.set_default_executor(executor)
    executor.submit(time.sleep, 0.05)
    async with asyncio.timeout(300):
        await loop.shutdown_default_executor()


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_wireless_device_is_a_leaf_and_outlives_its_uplink(caplog):
    async with LocalFleet() as fleet:
        for name in "abr":
            await fleet.add_device({"device": name, "topology": {"wireless": name == "r"}})

        def uses():
            return {link["use"]: link["name"] for link in fleet.device("r").report()["links"]}

        await until(lambda: uses().keys() == {"uplink", "spare"}, "an uplink and a spare")
        uplink, spare = uses()["uplink"], uses()["spare"]
        fleet.cut(uplink)
        await fleet.device("r").publish("door", "open", qos=1, retain=True)
        await fleet.agreed()
        assert fleet.device(spare).node.ingress.retained_entry("door").payload == b"open"
    assert "[topology]" not in caplog.text


@pytest.mark.slow_cases
@pytest.mark.virtual_time
@pytest.mark.parametrize("table", [{"kind": "ring"}, {"near": 1}, {"far": 0, "wireless": True}])
async def test_fleet_says_that_it_replaces_the_choice_of_links(table):
    """Pytest shows the warnings of a test that passes, but not its log."""
    async with LocalFleet(*"abc") as fleet:
        with pytest.warns(RuntimeWarning, match="r: a test fleet replaces kind, near and far") as w:
            device = await fleet.add_device({"device": "r", "topology": table})
        assert len(device.report()["links"]) == 3
    assert [warning.filename for warning in w] == [__file__]


@pytest.mark.slow_cases
@pytest.mark.virtual_time
@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize("links", [None, [("a", "r")]])
async def test_replaced_topology_fails_no_strict_test_and_links_silence_it(links, caplog):
    async with LocalFleet("a", links=links) as fleet:
        await fleet.add_device({"device": "r", "topology": {"kind": "ring"}})
    assert ("replaces kind, near and far in [topology]" in caplog.text) == (links is None)
