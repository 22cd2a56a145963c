"""`flockmq setting` in fleets with identities: one site, and two that meet at a Mosquitto."""

import asyncio
import json
import re
import shutil

import pytest

from tests.broker.optional.bridge.brokers import needs_mosquitto, needs_nats
from tests.features.sites.certified import broker, issue, start
from tests.support.program import (
    assert_one_line,
    device,
    member_toml,
    output_of,
    poll_until,
    report,
)
from tests.support.waiting import until


@pytest.fixture
def here(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return tmp_path


@pytest.mark.long
def test_operators_set_show_and_trace_a_setting(here, call):
    assert call("fleet", "init", "town")[0] == 0
    assert call("fleet", "issue", "lot-1")[0] == 0
    for name in ("desk", "bert"):
        assert call("fleet", "issue", name, "--role", "operator")[0] == 0
    with device(member_toml(here, "lot-1"), cwd=here) as (_, plain, secured):
        desk, bert = (("-p", secured, "--identity", f"identity-{who}") for who in ("desk", "bert"))
        assert output_of("setting", "show", "-p", plain) == "nothing is set\n"
        assert output_of("setting", "history", "-p", plain) == "this device knows no value yet\n"
        said = output_of("setting", "set", "max-speed", "-5", *desk)
        assert said == "max-speed is set at site town, counter 1\n"
        poll_until(
            lambda: json.loads(output_of("setting", "show", "-p", plain, "--json")),
            lambda shown: shown == {"max-speed": -5},
        )
        assert output_of("sub", "-p", plain, "local/flockmq/setting/+", "-C", "1").endswith("-5\n")
        done = call("setting", "set", "max-speed", "7", *bert, "--after", "0")
        assert_one_line(
            done, "--after 0: .* since the setting is -5, with counter 1; `flockmq setting history`"
        )
        said = output_of("setting", "set", "max-speed", '"slow"', *bert, "--after", "1", "--json")
        assert json.loads(said) == [{"name": "max-speed", "site": "town", "counter": 2}]
        past = poll_until(
            lambda: output_of("setting", "history", "max-speed", "-p", plain).splitlines()[1:],
            lambda lines: len(lines) == 2,
        )
        assert [line.split()[1:4] for line in past] == [
            ["1", "-5", "desk"],
            ["2", '"slow"', "bert"],
        ]
        assert_one_line(call("setting", "set", "Speed", "7", *desk), "write speed")
        assert_one_line(call("setting", "set", "speed", "fast", *desk), "not JSON")
        assert_one_line(call("setting", "show", "speed", "-p", plain), "speed is not set")
        unsigned = call("setting", "set", "speed", "1", "-p", plain)
        assert_one_line(unsigned, "refused the setting; .* needs an operator's --identity")

        assert call("fleet", "revoke", "bert", "--via", f"127.0.0.1:{secured}")[0] == 0
        poll_until(lambda: report(plain)["identity"]["revoked"], lambda revoked: revoked == 1)
        assert json.loads(output_of("setting", "show", "-p", plain, "--json")) == {
            "max-speed": -5
        }, "what a revoked operator has set counts no more"
        output_of("setting", "set", "max-speed", "9", *desk)
        poll_until(
            lambda: json.loads(output_of("setting", "show", "-p", plain, "--json")),
            lambda shown: shown == {"max-speed": 9},
        )


@pytest.mark.long
def test_setting_of_a_revoked_operator_can_be_replaced_after_a_restart(here, call):
    """The next counter follows from what the device remembers, since the revoked one's value is on no topic."""
    assert call("fleet", "init", "town")[0] == 0
    assert call("fleet", "issue", "lot-1")[0] == 0
    for name in ("desk", "bert"):
        assert call("fleet", "issue", name, "--role", "operator")[0] == 0
    config = member_toml(here, "lot-1")

    def change(secured, value, who):
        to = ("-p", secured, "--identity", f"identity-{who}")
        return output_of("setting", "set", "speed", value, *to)

    def shown(plain, value):
        payload = f"{value}\n"
        show = ("sub", "-p", plain, "local/flockmq/setting/speed", "-C", "1")
        poll_until(lambda: output_of(*show), lambda text: text.endswith(payload))

    with device(config, cwd=here) as (_, plain, secured):
        for value, who in (("10", "desk"), ("98", "bert"), ("99", "bert")):
            change(secured, value, who)
        shown(plain, "99")
        assert call("fleet", "revoke", "bert", "--via", f"127.0.0.1:{secured}")[0] == 0
        poll_until(lambda: report(plain)["identity"]["revoked"], lambda revoked: revoked == 1)
    with device(config, cwd=here) as (_, plain, secured):
        assert "counter 4" in change(secured, "30", "desk")
        shown(plain, "30")


@pytest.mark.long
@pytest.mark.parametrize(
    "kind",
    [pytest.param("mosquitto", marks=needs_mosquitto), pytest.param("nats", marks=needs_nats)],
)
def test_one_command_sets_something_in_all_sites(here, call, kind):
    issue(call, {"north": ["till-1"], "south": ["till-1"]}, nats=int(kind == "nats"))
    assert call("fleet", "issue", "desk", "--role", "operator", "--out", "desk")[0] == 0

    def change(port, value, site, *more):
        to = ("--host", "127.0.0.1", "--port", port, "--identity", "desk", "--site", site)
        return call("setting", "set", "speed", value, *to, *more)

    async def story():
        async with broker(kind, here / "backbone") as port:
            north = (await start(here, "north", ["till-1"], port))["till-1"]
            south = (await start(here, "south", ["till-1"], port))["till-1"]
            try:
                for one in (north, south):
                    await until(
                        lambda at=one: at.report()["bridges"][0]["counters"].get("out"), "a summary"
                    )
                first = await asyncio.to_thread(change, port, "5", "all")
                await until(lambda: (north.setting("speed"), south.setting("speed")) == (5, 5), "5")
                second = await asyncio.to_thread(change, port, "6", "north")
                await until(lambda: north.setting("speed") == 6, "the next one")
                third = await asyncio.to_thread(change, port, "7", "south", "--device", "till-1")
                await until(lambda: south.setting("speed") == 7, "that of the device")
                no_such = await asyncio.to_thread(change, port, "7", "south", "--device", "till-9")
                assert_one_line(no_such, "site south has no device 'till-9'; it has: till-1")
                await asyncio.to_thread(change, port, "null", "south", "--device", "till-1")
                await until(lambda: south.setting("speed") == 5, "that for all again")
                return first, second, third, north.setting("speed")
            finally:
                await north.stop()
                await south.stop()

    first, second, third, in_north = asyncio.run(story())
    assert (first[0], first[1].count("speed is set at site")) == (0, 2)
    assert (second[0], in_north) == (0, 6)
    assert third[1].startswith("speed is set for device till-1 at site south, counter ")


@pytest.mark.long
def test_saved_work_is_listed_at_a_revocation_confirmed_and_restored(here, call):
    assert call("fleet", "init", "town")[0] == call("fleet", "issue", "shop")[0] == 0
    for name in ("desk", "fitter"):
        output_of("fleet", "issue", name, "--role", "operator")
    ground = [[-9, -9], [9, -9], [9, 9], [-9, 9]]
    config = member_toml(here, "shop")
    config.write_text(f"{config.read_text()}[floor.observers.eye]\ncovers = {ground}\n")
    first, second = (
        {
            name: [[0.125, 0.125], [side, 0.125], [side, side], [0.125, side]]
            for name in ("a", "b", "c")
        }
        for side in (1.125, 4.125)
    )
    with device(config, cwd=here) as (_, plain, secured):
        desk, fitter = (
            ("-p", secured, "--identity", f"identity-{who}") for who in ("desk", "fitter")
        )

        def is_watched():
            output_of("pub", "-p", plain, "local/flockmq/scan/eye", "[]")
            zone = output_of("sub", "-p", plain, "local/flockmq/floor/map/zone/a", "-C", "1")
            return '"watched":true' in zone

        for zones in (first, second):
            output_of(
                "setting", "set", "flockmq-zones", json.dumps(zones), "--device", "shop", *fitter
            )
        output_of("setting", "set", "speed", "5", *fitter)
        poll_until(is_watched, bool)
        said = output_of("fleet", "revoke", "fitter", "--via", f"127.0.0.1:{secured}")
        assert re.search(
            r"confirm fitter`:\n  flockmq-zones for shop: .*\n.* no longer apply, .*\n  speed: 5",
            said,
        )
        poll_until(is_watched, lambda watched: not watched)

        done = call("setting", "set", "flockmq-zones", '{"a": []}', "--device", "shop", *desk)
        assert_one_line(done, "revoked operator has saved b, c")
        assert_one_line(call("setting", "confirm", "anna", *desk), "those of fitter do")
        assert "counter 3" in output_of("setting", "confirm", "fitter", *desk)
        poll_until(is_watched, bool)

        assert_one_line(
            call("setting", "restore", "flockmq-zones", "1", *desk), "for shop with --device"
        )
        output_of("setting", "restore", "flockmq-zones", "1", "--device", "shop", *desk)
        history = json.loads(output_of("setting", "history", "--json", *desk))["shop/flockmq-zones"]
        assert [each["value"] for each in history] == [first, second, second, first]


@pytest.mark.slow
@needs_mosquitto
def test_second_laptop_at_the_backbone_signs_the_sites_settings_again(here, call):
    issue(call, {"north": ["till-1"]}, nats=0)
    assert call("fleet", "issue", "desk", "--role", "operator", "--out", "desk")[0] == 0
    shutil.copytree("desk", "laptop")

    async def change(port, name, folder):
        to = ("--host", "127.0.0.1", "--port", port, "--identity", folder, "--site", "north")
        await asyncio.to_thread(output_of, "setting", "set", name, "5", *to)

    async def story():
        async with broker("mosquitto", here / "backbone") as port:
            north = (await start(here, "north", ["till-1"], port))["till-1"]

            def keys_of(name):
                payload = north.node.retained_value(f"flock/v1/north/setting/{name}")
                return payload and json.loads(payload)["keys"]

            try:
                await until(
                    lambda: north.report()["bridges"][0]["counters"].get("out"), "a summary"
                )
                await change(port, "speed", "desk")
                await until(lambda: keys_of("speed"), "the setting")
                first = keys_of("speed")
                await change(port, "door", "laptop")
                await until(
                    lambda: first != keys_of("speed") == keys_of("door"), "the new key on both"
                )
            finally:
                await north.stop()

    asyncio.run(story())
