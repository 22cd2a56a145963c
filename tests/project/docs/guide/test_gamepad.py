"""Runs deploy/car/gamepad.py, the gamepad of docs/guide/steer.md. A named pipe simulates /dev/input/js0."""

import errno
import os
import runpy
import struct

import pytest

from tests.support.paths import ROOT

BUTTON, AXIS, INITIAL = 1, 2, 0x80  # from linux/joystick.h
STOP = [0, 0]


class Device:
    def __init__(self, path):
        self.path, self._file = path, None

    def plug_in(self):
        os.mkfifo(self.path)
        self._file = os.open(self.path, os.O_RDWR)

    def unplug(self):
        if self._file is not None:
            os.close(self._file)
            self.path.unlink()
        self._file = None

    def send(self, *events):
        for kind, number, value in events:
            os.write(self._file, struct.pack("=IhBB", 1234, value, kind, number))


@pytest.fixture
def device(tmp_path):
    device = Device(tmp_path / "js0")
    device.plug_in()
    yield device
    device.unplug()


@pytest.fixture
def gamepad(device):
    gamepad = runpy.run_path(str(ROOT / "deploy/car/gamepad.py"))["Gamepad"](str(device.path))
    yield gamepad
    gamepad.close()


def test_resting_stick_keeps_its_newest_position_without_blocking(device, gamepad):
    assert gamepad.stick() == STOP
    device.send(*((AXIS, 0, value) for value in range(1000)))
    device.send((AXIS, 0, -32767), (AXIS, 1, -16384), (AXIS, 2, 32767), (BUTTON, 1, 1))
    for _ in range(3):
        assert gamepad.stick() == pytest.approx([-1, 0.25], abs=0.001)


def test_drifting_stick_does_not_move_the_car(device, gamepad):
    device.send((AXIS, 0, 2500), (AXIS, 1, -2500))
    assert gamepad.stick() == STOP
    device.send((AXIS, 0, -4000), (AXIS, 1, -4000))
    assert gamepad.stick() == pytest.approx([-0.12, 0.06], abs=0.01)


def test_button_hands_over_while_it_is_held(device, gamepad):
    device.send((BUTTON, 0, 1))
    assert [gamepad.stick(), gamepad.stick()] == [None, None]
    device.send((BUTTON, 0, 0))
    assert gamepad.stick() == STOP


def test_release_counts_although_the_kernel_has_dropped_its_event(device, gamepad):
    device.send((BUTTON, 0, 1))
    assert gamepad.stick() is None
    device.send((BUTTON | INITIAL, 0, 0))
    assert gamepad.stick() == STOP


@pytest.mark.parametrize("event", [(AXIS | INITIAL, 1, -32767), (BUTTON | INITIAL, 0, 1)])
def test_axis_or_button_that_nobody_has_touched_does_not_move_the_car(device, gamepad, event):
    kind, number, value = event
    for _ in range(2):
        device.send(event)
        assert gamepad.stick() == STOP
        device.send((AXIS, 0, 32767))
        assert gamepad.stick() == [1, 0]
        device.send((kind & ~INITIAL, number, value))
        assert gamepad.stick() in ([1, 0.5], None)
        device.unplug()
        gamepad.stick()
        device.plug_in()


def test_missing_gamepad_is_reported_once_and_found_later(device, gamepad, capsys):
    for _ in range(2):
        device.unplug()
        assert [gamepad.stick() for _ in range(5)] == [STOP] * 5
        assert capsys.readouterr().out.count("No such file") == 1
        device.plug_in()
        device.send((BUTTON, 0, 1))
        assert gamepad.stick() is None


@pytest.mark.parametrize("event", [(AXIS, 1, -32767), (BUTTON, 0, 1)])
def test_unplugged_gamepad_stops_the_car_and_returns_without_its_old_state(device, gamepad, event):
    device.send(event)
    assert gamepad.stick() != STOP
    device.unplug()
    assert gamepad.stick() == STOP
    device.plug_in()
    device.send((AXIS, 0, 32767))
    assert gamepad.stick() == [1, 0]


def test_kernels_error_for_an_unplugged_gamepad_stops_the_car(device, gamepad, monkeypatch):
    def read(*_):
        raise OSError(errno.ENODEV, "No such device")

    device.send((BUTTON, 0, 1))
    assert gamepad.stick() is None
    with monkeypatch.context() as patch:
        patch.setattr(os, "read", read)
        assert gamepad.stick() == STOP


def test_file_that_is_not_a_gamepad_stops_the_car(device, gamepad, capsys):
    device.unplug()
    device.path.write_text("0.5 0.3 0")
    assert gamepad.stick() == STOP
    assert "is not a gamepad" in capsys.readouterr().out


def test_name_of_the_device_is_printed_once(device, gamepad, monkeypatch, capsys):
    def ioctl(_, request, buffer):
        assert (request, len(buffer)) == (0x80806A13, 128)  # JSIOCGNAME(128) of linux/joystick.h
        return b"Some Mouse".ljust(128, b"\0")

    monkeypatch.setattr("fcntl.ioctl", ioctl)
    assert [gamepad.stick(), gamepad.stick()] == [STOP, STOP]
    assert capsys.readouterr().out == f"the gamepad is Some Mouse at {device.path}\n"
