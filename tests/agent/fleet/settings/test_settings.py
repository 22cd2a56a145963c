"""Settings in a fleet: in use on all devices, kept over restarts, and one of two that were made at the same time."""

import contextlib
import json

import pytest

from flockmq.cli.commands.model.history import _conflict
from flockmq.device import Device
from flockmq.features.history.part import HistoryPart
from flockmq.models.publishing.node_access import NodeAccess
from flockmq_agent.contract.errors import NoDevice, SettingError
from flockmq_agent.core.config.device_config import BrokerConfig, Config, NeighbourConfig
from flockmq_agent.core.signed_documents import retained
from flockmq_agent.fleet.settings.part import SettingsPart
from flockmq_agent.fleet.settings.publishing import SettingChange, publish_setting
from flockmq_broker.base.errors import SecretUnusable
from tests.broker.node.fleet import start
from tests.support.slow_disk import slow_down_writes
from tests.support.waiting import until

SPEED = "flock/v1/town/setting/speed"


@contextlib.asynccontextmanager
async def running(directory, name, *neighbours):
    """A device without an identity, in which everybody may set something."""
    near = [NeighbourConfig(name=n, host="127.0.0.1", port=port) for n, port in neighbours]
    state = str(directory / name)
    config = Config(
        device=name, site="town", state=state, broker=BrokerConfig(port=0), neighbour=tuple(near)
    )
    async with Device(config) as device:
        yield device


async def change(device, name, value, after=None, only=""):
    return await publish_setting(
        NodeAccess(device.node, None), SettingChange(name, value, after, only)
    )


def past(device, name="speed"):
    known = json.loads(device._parts.require(SettingsPart).current("local/flockmq/settings")[0][1])
    return [(each["counter"], each["version"]) for each in known[name]["history"]]


@pytest.mark.slow
async def test_setting_reaches_all_devices_and_outlives_a_restart(tmp_path):
    async with running(tmp_path, "a") as a, running(tmp_path, "b", ("a", a.node.port)) as b:
        assert b.setting("speed", 3) == 3
        assert (await change(a, "speed", "5")).counter == 1
        await until(lambda: b.setting("speed") == 5, "the setting")
        assert b.node.retained_value("local/flockmq/setting/speed") is None  # it is local
        shown = [
            payload for _, payload, _ in b.node.ingress.retained_matching("local/flockmq/setting/+")
        ]
        assert shown == [b"5"]
        with pytest.raises(SettingError, match="not the current counter of speed"):
            await change(b, "speed", "6", after=0)
        assert (await change(b, "speed", '{"max": 6}', after=1)).counter == 2
        await until(lambda: a.setting("speed") == {"max": 6}, "the next one")
    async with running(tmp_path, "b") as b:
        assert b.setting("speed") == {"max": 6}
        assert b.world.snapshot().settings == {"speed": {"max": 6}}
        assert past(b) == [(1, "5"), (2, '{"max":6}')]
        await change(b, "speed", "null")
        await until(lambda: b.setting("speed", 3) == 3, "the default again")


@pytest.mark.slow
async def test_setting_of_one_device_counts_there_until_it_is_taken_back(tmp_path):
    async with running(tmp_path, "a") as a, running(tmp_path, "b", ("a", a.node.port)) as b:

        def both():
            return a.setting("speed"), b.setting("speed")

        await until(lambda: "b" in a.world.snapshot().status, "both devices")
        await change(a, "speed", "5")
        assert (await change(a, "speed", "7", only="b")).counter == 1
        await until(lambda: both() == (5, 7), "the value of b")
        with pytest.raises(
            SettingError, match="of speed for b, since the setting is 7, with counter 1"
        ):
            await change(a, "speed", "8", after=0, only="b")
        with pytest.raises(SettingError, match="site town has no device 'c'; it has: a, b"):
            await change(a, "speed", "8", only="c")
        await change(b, "speed", "6")
        await until(lambda: both() == (6, 7), "the next value for all")
    async with running(tmp_path, "b") as b:
        assert b.setting("speed") == 7
        shown = [each for _, each, _ in b.node.ingress.retained_matching("local/flockmq/setting/+")]
        assert shown == [b"7"]
        await change(b, "speed", "null", after=1, only="b")
        await until(lambda: b.setting("speed") == 6, "the value for all")
        assert past(b) == [(1, "5"), (2, "6")]
        assert past(b, "b/speed") == [(1, "7"), (2, "null")]


@pytest.mark.slow
async def test_of_two_for_one_device_all_remember_both(tmp_path):
    async with running(tmp_path, "a") as a, running(tmp_path, "b", ("a", a.node.port)) as b:
        await until(lambda: "b" in a.world.snapshot().status, "both devices")
        await change(a, "speed", "0", only="b")
        await until(lambda: b.setting("speed") == 0, "the setting before")
        a.node.fault_switch.silence(["b"])
        b.node.fault_switch.silence(["a"])
        await change(a, "speed", "1", after=1, only="b")
        await change(b, "speed", "2", after=1, only="b")
        for device in (a, b):
            device.node.fault_switch.restore()
        await until(lambda: len(past(a, "b/speed")) == len(past(b, "b/speed")) == 3, "both")
        assert past(a, "b/speed") == past(b, "b/speed")
        await until(lambda: str(b.setting("speed")) == past(a, "b/speed")[-1][1], "the winner")
        assert a.setting("speed") is None


@pytest.mark.slow
async def test_of_two_from_a_split_network_all_devices_use_one_and_remember_both(tmp_path):
    async with running(tmp_path, "a") as a, running(tmp_path, "b", ("a", a.node.port)) as b:
        await change(a, "speed", "0")
        await until(lambda: b.setting("speed") == 0, "the setting before")
        a.node.fault_switch.silence(["b"])
        b.node.fault_switch.silence(["a"])
        await change(a, "speed", "1", after=1)
        await change(b, "speed", "2", after=1)
        await until(lambda: (a.setting("speed"), b.setting("speed")) == (1, 2), "both")
        for device in (a, b):
            device.node.fault_switch.restore()
        await until(lambda: len(past(a)) == len(past(b)) == 3, "both in the history")
        assert past(a) == past(b)
        winner = past(a)[-1][1]
        assert str(a.setting("speed")) == str(b.setting("speed")) == winner
        await until(
            lambda: a.node.retained_value(SPEED) == b.node.retained_value(SPEED), "one value"
        )
        assert f'"value":{winner}' in a.node.retained_value(SPEED).decode()
        _, loser, last = a._parts.require(SettingsPart)._settings._history.past()["speed"]
        assert (
            _conflict(loser, last)
            == f"its publisher did not know of version {loser.version} when publishing"
        )


@pytest.mark.slow
async def test_setting_for_another_site_changes_nothing_here(tmp_path):
    async with running(tmp_path, "a") as a:
        await change(a, "speed", "5")
        await until(lambda: a.setting("speed") == 5, "the setting")
        foreign = a.node.retained_value(SPEED).replace(b"town", b"east")
        await a.node.publish(SPEED.replace("town", "east"), foreign.replace(b":5", b":6"))
        await change(a, "last", "1")
        await until(lambda: a.setting("last") == 1, "what came afterwards")
        assert a.setting("speed") == 5


async def test_setting_in_use_is_stored_when_the_device_has_stopped(tmp_path, monkeypatch):
    async with running(tmp_path, "a") as a:
        begun = slow_down_writes(monkeypatch)
        setting = b'{"manifest":{"site":"town","name":"speed","counter":1,"made_ms":1,"value":5}}'
        a.node.publish_nowait(SPEED, setting)
        await until(lambda: begun and a.setting("speed") == 5, "the setting")
    assert (tmp_path / "a" / "settings.json").exists()


async def test_setting_that_a_full_disk_did_not_take_is_stored_later(tmp_path, monkeypatch):
    monkeypatch.setattr("flockmq_agent.core.signed_documents.deferred_writes.RETRY_S", 0.01)

    def full(self, content):
        raise SecretUnusable("No space left on device")

    async with running(tmp_path, "a") as a:
        with monkeypatch.context() as patch:
            patch.setattr("flockmq_broker.base.files.state_file.StateFile.write", full)
            await change(a, "speed", "5")
            await until(lambda: a.setting("speed") == 5, "the setting")
        await until((tmp_path / "a" / "settings.json").exists, "the file")


@pytest.mark.slow
async def test_hundreds_of_settings_that_arrive_together_all_count(tmp_path):
    """So they arrive at a new device."""
    setting = b'{"manifest":{"site":"town","name":"s-%d","counter":1,"made_ms":1,"value":1}}'

    async with running(tmp_path, "a") as a:
        for number in range(300):
            a.node.publish_nowait(f"flock/v1/town/setting/s-{number}", setting % number)
        await until(lambda: len(a.world.snapshot().settings) == 300, "all of them")


@pytest.mark.virtual_time
async def test_setting_beyond_the_limit_is_refused_and_the_full_table_named(tmp_path, monkeypatch):
    for module in ("store", "publishing"):
        monkeypatch.setattr(f"flockmq_agent.fleet.settings.{module}.SETTINGS_MAX", 2)

    async with running(tmp_path, "a") as a:
        for name in ("speed-1", "speed-2"):
            assert not a._parts.require(SettingsPart).problems()
            await change(a, name, "1")
        with pytest.raises(SettingError, match="site town has 2 settings already"):
            await change(a, "speed-3", "1")
        await change(a, "speed-2", "2")
        await until(lambda: a.setting("speed-2") == 2, "the change of a known one")
        (problem,) = a._parts.require(SettingsPart).problems()
        assert problem.what == "the table of settings is full"
        assert problem.why == "most begin with speed-"


@pytest.mark.parametrize(
    ("name", "value", "text"),
    [
        ("speed", "5", "a program set speed to 5"),
        ("flockmq-stop", "true", "a program stopped the swarm"),
        ("flockmq-stop", "null", "a program sent a `go`"),
    ],
)
async def test_setting_is_an_event_in_the_history(tmp_path, name, value, text):
    settings = {"device": "a", "state": tmp_path, "broker": {"port": 0}, "history": {}}
    async with Device(settings) as device:
        await change(device, name, value)
        events = device._parts.require(HistoryPart).journal.events
        await until(lambda: text in [each.text for each in events], "the event")


async def test_missing_report_of_a_node_in_this_process_names_the_node(tmp_path, monkeypatch):
    monkeypatch.setattr(retained, "WAIT_S", 0.01)
    node = await start("bare", tmp_path)
    with pytest.raises(NoDevice, match="the broker on bare has published no report"):
        await publish_setting(NodeAccess(node, None), SettingChange("speed", "5", None, ""))
    await node.stop()
