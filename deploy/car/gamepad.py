"""A Linux gamepad as a car's joystick. The left stick drives, and the pilot drives while you hold the first button.

Copy this file beside real_hardware.py. There, set `self.gamepad = Gamepad()` in the rover's `__init__`, and let its
method `stick` return `self.gamepad.stick()`. `jstest /dev/input/js0` shows the numbers of your axes and buttons.
"""

import os
import struct

STEERING_AXIS, THROTTLE_AXIS = 0, 1
HAND_OVER_BUTTON = 0  # A on an Xbox controller
EVENT = struct.Struct("IhBB")  # the kernel's js_event: time, value, type and number
BUTTON, AXIS, INITIAL = 0x01, 0x02, 0x80  # the bits of an event's type
AXIS_MAX = 32767


class Gamepad:
    """Reads a gamepad without blocking. It may be missing at the start, be unplugged, and return."""

    def __init__(self, path: str = "/dev/input/js0") -> None:
        self._path = path
        self._file: int | None = None
        self._values: dict[tuple[int, int], int] = {}
        self._is_touched = False
        self._problem = ""

    def stick(self) -> list[float] | None:
        """Return steering and throttle from -1 to 1, or None to hand over. Without a gamepad, both are 0."""
        try:
            self._read_events()
            self._problem = ""
        except OSError as error:
            self.close()
            if self._problem != str(error):
                self._problem = str(error)
                print(f"the car stops, since its gamepad cannot be read: {error}", flush=True)
        if not self._is_touched:  # until then, some gamepads report their sticks at the limit
            return [0.0, 0.0]
        if self._values.get((BUTTON, HAND_OVER_BUTTON)):
            return None
        steering = self._values.get((AXIS, STEERING_AXIS), 0)
        throttle = -self._values.get((AXIS, THROTTLE_AXIS), 0)  # forward is negative
        return [steering / AXIS_MAX, throttle / AXIS_MAX]

    def close(self) -> None:
        """Close the device, and forget its sticks and buttons. The next `stick` opens it again."""
        if self._file is not None:
            os.close(self._file)
        self._file, self._values, self._is_touched = None, {}, False

    def _read_events(self) -> None:
        if self._file is None:
            self._file = os.open(self._path, os.O_RDONLY | os.O_NONBLOCK)
        try:
            events = os.read(self._file, 8192 * EVENT.size)  # more than the kernel keeps
        except BlockingIOError:  # a gamepad at rest sends nothing
            return
        if not events or len(events) % EVENT.size:
            raise OSError(f"{self._path} is disconnected, or is not a gamepad")
        # The kernel sends the whole state as initial events after `open`, and after it has had to drop events.
        for _, value, kind, number in EVENT.iter_unpack(events):
            self._values[kind & ~INITIAL, number] = value
            self._is_touched |= not kind & INITIAL
