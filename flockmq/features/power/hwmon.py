"""Finds and reads the sensor that measures a whole board's power, in Linux's hwmon.

A sensor counts only if its driver is one of a power monitor. Those of a GPU, a CPU or a battery measure a part, which
would pass for the whole. For the same reason, several monitors count as none, unless one is labelled as the supply.
hwmon's numbers change when drivers are loaded, so nothing is remembered between two samples.

Source: Documentation/hwmon/sysfs-interface.rst of Linux; NVIDIA's Jetson Linux Developer Guide for the labels.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_agent.contract.limits import POWER_W_MAX

if TYPE_CHECKING:
    from collections.abc import Iterator

HWMON: Final = Path("/sys/class/hwmon")
MONITORS: Final = re.compile(r"(ina|isl|ltc|pac)\d+\w*|power_meter")
"""The drivers of monitor chips with a shunt, such as the INA219, INA226 and INA3221, and of a server's ACPI meter."""
SUPPLY_LABELS: Final = frozenset({"VDD_IN", "POM_5V_IN"})
"""The labels of the rail that feeds a Jetson module."""


class PowerSensor(NamedTuple):
    """One channel of a power monitor."""

    name: str
    factors: tuple[Path, ...]
    """The files whose product is microwatts: one with the power, or two with millivolts and milliamperes."""
    label: str = ""

    def watts(self) -> float | None:
        """Return the power; None if it is missing or implausible. It waits for the I2C bus, so use a thread."""
        watts = 1e-6
        try:
            for path in self.factors:
                watts *= int(path.read_text())
        except (OSError, ValueError, OverflowError):
            return None
        return watts if 0 < watts <= POWER_W_MAX else None  # a running board never takes 0


def find_sensor(folder: Path) -> PowerSensor | None:
    """Return the sensor of the board's supply; None if there is none, or if it is not clear which one it is."""
    sensors = [sensor for chip in sorted(folder.glob("hwmon*")) for sensor in _channels(chip)]
    candidates = [sensor for sensor in sensors if sensor.label in SUPPLY_LABELS] or sensors
    return candidates[0] if len(candidates) == 1 else None


def _channels(chip: Path) -> Iterator[PowerSensor]:
    name = _text(chip / "name")
    if not MONITORS.fullmatch(name):
        return
    if powers := sorted(chip.glob("power*_input")) or sorted(chip.glob("power*_average")):
        for power in powers:
            yield PowerSensor(name, (power,), _text(chip / f"{_channel(power)}_label"))
        return
    for current in sorted(chip.glob("curr*_input")):
        voltage = _channel(current).replace("curr", "in")
        factors = chip / f"{voltage}_input", current
        yield PowerSensor(name, factors, _text(chip / f"{voltage}_label"))


def _channel(path: Path) -> str:
    return path.name.partition("_")[0]


def _text(path: Path) -> str:
    try:
        return path.read_text().strip()
    except (OSError, ValueError):
        return ""
