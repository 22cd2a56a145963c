"""Fixtures for `rover_control`. tests/cli/apps/swarm/test_agent.py tries it with both kinds of agent."""

import time
from types import SimpleNamespace

import pytest

from rover_control import motors as motors_module
from rover_control import reads, traced_results
from tests.agent.rover_control.rig import Motors, Rover, connect


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(now_s=100, monotonic=lambda: clock.now_s, sleep=time.sleep)
    for module in motors_module, reads, traced_results:
        monkeypatch.setattr(module, "time", clock)
    return clock


@pytest.fixture
def rover():
    rover = Rover()
    yield rover
    rover.answer_all()


@pytest.fixture
def motors(rover, clock):
    motors = Motors(rover)
    yield motors
    motors.exit()


@pytest.fixture
def control(motors):
    connect(motors.control)
    return motors.control
