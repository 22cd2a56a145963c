"""A Linux gamepad as a car's joystick. Drive with the left stick, or hold the first button to let the pilot drive.

1. Copy this file next to real_hardware.py, and add `from gamepad import Gamepad` there.
2. In the rover's `__init__`, set `self.gamepad = Gamepad()`.
3. Make the rover's `stick` method return `self.gamepad.stick()`.

`jstest /dev/input/js0` shows the numbers of your gamepad's axes and buttons. Some mice and keyboards also count as
joysticks. If the name that this file prints is not your gamepad's, pass its path in /dev/input/by-id/ to `Gamepad`: the
one that ends in `-joystick`, but not in `-event-joystick`.

The car stops as soon as Linux reports that the gamepad is disconnected. If a wireless gamepad falls asleep or goes out
of range, that can take 20 to 30 seconds, and some receivers never report it. Until then, a button or stick that you
were holding still counts as held. Try this with the car's wheels off the ground.
"""

import contextlib
import fcntl
import os
import struct

STEERING_AXIS, THROTTLE_AXIS = 0, 1
HAND_OVER_BUTTON = 0  # A on an Xbox controller
THROTTLE_MAX = 0.5  # the throttle at full stick; raise it towards 1 once you know your car
DEAD_ZONE = 0.1  # smaller movements count as 0; raise this if the car creeps
EVENT = struct.Struct("IhBB")  # the kernel's js_event: time, value, type and number
BUTTON, AXIS, INITIAL = 0x01, 0x02, 0x80  # the bits of an event's type
AXIS_MAX = 32767
NAME_BYTES = 128
GET_NAME = 0x80006A13 | NAME_BYTES << 16  # the kernel's JSIOCGNAME


class Gamepad:
    """Reads a gamepad without blocking. You can plug it in and unplug it at any time."""

    def __init__(self, path: str = "/dev/input/js0") -> None:
        self._path = path
        self._file: int | None = None
        self._values: dict[tuple[int, int], int] = {}
        self._problem = ""

    def stick(self) -> list[float] | None:
        """Return steering up to ±1 and throttle up to ±THROTTLE_MAX, or None to hand over. No gamepad gives 0."""
        try:
            self._read_events()
            self._problem = ""
        except OSError as error:
            self.close()
            if self._problem != str(error):
                self._problem = str(error)
                print(f"the car stops because its gamepad cannot be read: {error}", flush=True)
        if self._values.get((BUTTON, HAND_OVER_BUTTON)):
            return None
        steering = self._values.get((AXIS, STEERING_AXIS), 0)
        throttle = -self._values.get((AXIS, THROTTLE_AXIS), 0)  # forward is negative
        return [
            limit * axis / AXIS_MAX if abs(axis) > DEAD_ZONE * AXIS_MAX else 0.0
            for axis, limit in ((steering, 1.0), (throttle, THROTTLE_MAX))
        ]

    def close(self) -> None:
        """Close the device, and forget the state of its axes and buttons. The next call of `stick` opens it again."""
        if self._file is not None:
            os.close(self._file)
        self._file, self._values = None, {}

    def _read_events(self) -> None:
        if self._file is None:
            self._file = os.open(self._path, os.O_RDONLY | os.O_NONBLOCK)
            with contextlib.suppress(OSError):  # only a joystick has a name
                name = fcntl.ioctl(self._file, GET_NAME, bytes(NAME_BYTES)).rstrip(b"\0")
                print(f"the gamepad is {name.decode(errors='replace')} at {self._path}", flush=True)
        try:
            events = os.read(self._file, 8192 * EVENT.size)  # more than the kernel keeps
        except BlockingIOError:  # a gamepad at rest sends nothing
            return
        if not events or len(events) % EVENT.size:
            raise OSError(f"{self._path} is disconnected, or is not a gamepad")
        # The kernel sends the whole state as initial events after `open`, and after it has had to drop events.
        # Some gamepads report an axis at its limit until it is first moved, so those events only update known values.
        for _, value, kind, number in EVENT.iter_unpack(events):
            key = kind & ~INITIAL, number
            if key in self._values or not kind & INITIAL:
                self._values[key] = value
