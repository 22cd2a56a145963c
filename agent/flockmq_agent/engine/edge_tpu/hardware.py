"""Finds Edge TPUs in the kernel's device lists, without opening them.

Opening a USB Accelerator takes seconds and resets it, which aborts the process that was using it. The kernel shows
beforehand whether one is plugged in, whether a program has claimed it, and whether this user may open it.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final, NamedTuple

USB_DEVICES: Final = Path("/sys/bus/usb/devices")
DEVICE_FILES: Final = Path("/dev")
USB_IDS: Final = {("1a6e", "089a"), ("18d1", "9302")}
"""Vendor and product of the USB Accelerator, before and after its firmware is loaded. Source: Coral's udev rules."""
PCI_DEVICES: Final = "apex_*"
"""Devices that the gasket driver creates for PCIe and M.2."""


class Accelerator(NamedTuple):
    """One Edge TPU that the kernel lists."""

    bus: str
    """`usb` or `pci`, as libedgetpu calls them."""
    path: Path
    """The folder of a USB device in sysfs, or the device file of a PCIe one. libedgetpu lists the same paths."""

    def __str__(self) -> str:
        """Return the name for messages, such as `USB 2-1` or `/dev/apex_0`."""
        return f"USB {self.path.name}" if self.bus == "usb" else str(self.path)

    @property
    def usb_mbit_s(self) -> int:
        """The speed of the USB connection; 0 if there is none."""
        speed = _attribute(self.path, "speed")
        return int(speed) if speed.isdecimal() else 0

    @property
    def is_claimed(self) -> bool:
        """Whether a process uses this USB Accelerator, also one in another container.

        The kernel binds the driver `usbfs` to an interface that a process has claimed. A PCIe accelerator needs no such
        check, because its driver refuses a second process.
        """
        return any(link.exists() for link in self.path.glob("*:*/driver"))

    def library_option(self) -> str:
        """Return the value of `EdgeTpu.device` that opens this accelerator."""
        return self.bus if len(find_accelerators(self.bus)) == 1 else str(self.path)

    def obstacle(self) -> str:
        """Explain why this process must not or cannot open the accelerator, with advice; empty if it may."""
        if self.is_claimed:
            return f"another program uses {self}"
        file = self._device_file()
        if not file.exists():
            return f"{self} has no device file {file}; in a container, mount {file.parents[1]}"
        if not os.access(file, os.R_OK | os.W_OK):
            return (
                f"this user may not open {file} of {self}; install the udev rule of deploy/pi, and add the user to the "
                "group of that file"
            )
        return ""

    def _device_file(self) -> Path:
        if self.bus != "usb":
            return self.path
        bus, device = (_attribute(self.path, name).zfill(3) for name in ("busnum", "devnum"))
        return DEVICE_FILES / "bus" / "usb" / bus / device


def find_accelerators(name: str = "") -> list[Accelerator]:
    """Return the accelerators that a name such as `usb`, `pci:1` or `:0` selects; all if the name is empty.

    Numbers count PCIe devices first, then USB devices in the order of their ports.
    """
    devices = [Accelerator("pci", path) for path in sorted(DEVICE_FILES.glob(PCI_DEVICES))]
    devices += [
        Accelerator("usb", path)
        for path in sorted(USB_DEVICES.glob("*"))
        if (_attribute(path, "idVendor"), _attribute(path, "idProduct")) in USB_IDS
    ]
    bus, _, number = name.partition(":")
    devices = [device for device in devices if bus in {"", device.bus}]
    return devices[int(number) : int(number) + 1] if number else devices


def _attribute(device: Path, name: str) -> str:
    """Return an attribute of a device in sysfs; empty if it has none, or was just unplugged."""
    try:
        return (device / name).read_text().strip()
    except OSError:
        return ""
