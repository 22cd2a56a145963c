"""A lost pause is repeated, and a device resumes only a pause of its own."""

import json
import re
from types import SimpleNamespace

import pytest

from flockmq.features.hall.commands import pauser
from flockmq_agent.core.config.device_config import load
from tests.features.hall.commands.robots import curve_settings

ORDER = '{"do": "%s", "id": {counter}, "at": "{timestamp}", "by": "{device}"}'
PAUSE = {"topic": "agv/do", "at": 0, "until": 0.3, "on": ORDER % "pause", "off": ORDER % "resume"}
STATE = {"topic": "agv/state", "field": "paused", "request": ORDER % "request"}


class Vehicle:
    """Stands in for the node, the clock, and a vehicle that answers each order with its state."""

    def __init__(self, folder):
        self._folder, self._now_s, self._answers = folder, 0.0, []
        self.is_paused, self.loses, self.got = False, 0, []
        self.deliver, self.expires = lambda _: None, {}
        self.silent_until_s = 0.0
        self.state_of = lambda paused: {"paused": paused}

    def start(self, **pause):
        (command,) = load(curve_settings(pause=PAUSE | pause)).command
        self.pauser = pauser.Pauser(command.for_device("r1"), self, self._folder)
        return self.is_paused_at(0)

    def monotonic(self):
        return self._now_s

    def subscribe(self, callback, **_):
        self.deliver = callback

    def publish_nowait(self, _topic, payload, properties=b""):
        self.expires[json.loads(payload)["do"]] = bool(properties)
        if self.loses:
            self.loses -= 1
            return
        self.got.append(json.loads(payload))
        self.turns(paused={"pause": True, "resume": False}.get(self.got[-1]["do"], self.is_paused))

    def turns(self, *, paused):
        self.is_paused = paused
        self._answers.append(json.dumps(self.state_of(paused)))

    def is_paused_at(self, value):
        for _ in range(50):
            self._now_s += 0.1
            self.pauser.on_value(value)
            if self._now_s < self.silent_until_s:
                continue
            answers, self._answers = self._answers, []
            self.deliver(
                [
                    SimpleNamespace(topic="agv/state", payload=each, rebuild=False)
                    for each in answers
                ]
            )
        return self.is_paused

    @property
    def problems(self):
        return str(list(self.pauser.problems()))


@pytest.fixture
def vehicle(tmp_path, monkeypatch):
    monkeypatch.setattr(pauser, "time", made := Vehicle(tmp_path))
    return made


@pytest.mark.parametrize("pause", [{}, {"state": STATE}])
def test_pause_has_hysteresis(vehicle, pause):
    assert vehicle.start(**pause)
    assert [vehicle.is_paused_at(each) for each in (0.2, 0.3, 0.1, 0)] == [True, False, False, True]
    assert re.fullmatch(r"\d{4}-\d\d-\d\dT[\d:]{8}\.\d{3}Z", vehicle.got[0]["at"])
    assert (vehicle.got[0]["by"], vehicle.problems) == ("r1", "[]")


def test_resumption_expires_on_its_way_but_a_pause_does_not(vehicle):
    vehicle.start()
    vehicle.is_paused_at(1)
    assert vehicle.expires == {"pause": False, "resume": True}


def test_lost_orders_are_repeated_until_they_are_confirmed(vehicle):
    vehicle.start(state=STATE)
    for value in (1, 0):
        vehicle.loses = 3
        assert vehicle.is_paused_at(value) == (value == 0)
    assert [each["do"] for each in vehicle.got] == ["request", "pause", "resume", "pause"]


def test_vehicle_that_is_resumed_by_hand_is_paused_again(vehicle):
    vehicle.start(state=STATE)
    vehicle.turns(paused=False)
    assert vehicle.is_paused_at(0)


def test_pause_of_somebody_else_is_not_resumed(vehicle):
    vehicle.start(state=STATE)
    assert not vehicle.is_paused_at(1)
    vehicle.turns(paused=True)
    assert all(vehicle.is_paused_at(each) for each in (1, 0, 1))


def test_pause_of_unknown_origin_is_not_resumed_but_named(vehicle):
    assert vehicle.start(state=STATE | {"request": ""})
    assert vehicle.is_paused_at(1)
    assert "resume it by hand" in vehicle.problems


@pytest.mark.parametrize("was_paused", [False, True])
def test_vehicle_may_leave_its_field_out_while_it_runs(vehicle, was_paused):
    vehicle.is_paused = was_paused
    vehicle.state_of = lambda paused: {"paused": True} if paused else {}
    assert vehicle.start(state=STATE | {"optional": True})
    assert (vehicle.is_paused_at(1), vehicle.problems) == (was_paused, "[]")


@pytest.mark.parametrize("was_paused", [False, True])
def test_first_pause_waits_for_a_slow_answer(vehicle, was_paused):
    vehicle.is_paused, vehicle.silent_until_s = was_paused, 1.4
    assert vehicle.start(state=STATE | {"wait_ms": 2_000})
    assert [each["do"] for each in vehicle.got[:4]] == ["request"] * 3 + ["pause"]
    assert vehicle.is_paused_at(1) == was_paused


def test_pause_that_overtakes_the_news_of_a_running_vehicle_is_resumed(vehicle):
    vehicle.silent_until_s = 5.5
    assert vehicle.start(state=STATE)
    assert not vehicle.is_paused_at(1)


def test_unreadable_state_is_named(vehicle):
    assert vehicle.start(state=STATE | {"field": "pausd"})
    assert vehicle.is_paused_at(1)
    assert "pausd on agv/state is neither true nor false" in vehicle.problems


@pytest.mark.parametrize("was_paused", [False, True])
async def test_owner_and_counter_outlast_a_restart(vehicle, was_paused):
    vehicle.is_paused = was_paused
    vehicle.start(state=STATE)
    await vehicle.pauser.stop()
    assert vehicle.start(state=STATE)
    assert vehicle.is_paused_at(1) == was_paused
    ids = [each["id"] for each in vehicle.got]
    assert ids == sorted(set(ids))


def test_pause_is_repeated_once_the_state_has_become_unreadable(vehicle):
    vehicle.start(state=STATE)
    vehicle.turns(paused=None)
    assert vehicle.is_paused_at(0)
