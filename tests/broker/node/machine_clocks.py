"""The clocks of a machine that can be set, suspended and rebooted."""

import time

from flockmq_broker.base.runtime import wall_clock

UPTIME_S = 20
"""The time from a reboot to the start of the node."""


class MachineClocks:
    """Patches the clocks. Undo the patches before virtual time ends."""

    def __init__(self, monkeypatch):
        self._boots = self._booted_ns = self._slept_ns = 0
        self.skew_s, self.is_synchronised = 0, True
        self.has_battery = True
        wall_ns, steady_ns = time.time_ns, time.monotonic_ns
        monkeypatch.setattr(time, "time_ns", lambda: wall_ns() + self.skew_s * 10**9)
        monkeypatch.setattr(time, "monotonic_ns", lambda: steady_ns() - self._booted_ns)
        monkeypatch.setattr(time, "clock_gettime_ns", self._read_clock)
        monkeypatch.setattr(wall_clock, "is_synchronised", lambda: self.is_synchronised)
        monkeypatch.setattr(wall_clock, "machine_boot", lambda: f"boot {self._boots}")
        monkeypatch.setattr(wall_clock, "hardware_ms", self._hardware_ms)

    def _hardware_ms(self):
        """Without a battery, the real-time clock starts in 1970, like that of a Pi 5."""
        return wall_clock.wall_ms() if self.has_battery else wall_clock.uptime_ms()

    def _read_clock(self, clock):
        return time.monotonic_ns() + (0 if clock == time.CLOCK_MONOTONIC else self._slept_ns)

    def suspend(self, seconds):
        self.skew_s += seconds
        self._slept_ns += seconds * 10**9

    def reboot(self, uptime_s=UPTIME_S):
        self._boots, self._slept_ns = self._boots + 1, 0
        self._booted_ns += time.monotonic_ns() - uptime_s * 10**9
