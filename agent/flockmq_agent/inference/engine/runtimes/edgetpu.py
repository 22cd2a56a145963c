"""The Edge TPU backend: the TFLite backend with libedgetpu's delegate.

The accelerator is opened when its worker starts, and held until the worker ends. The kernel's device lists show whether
one is plugged in, since trying to open it costs a process and several seconds. Each Edge TPU needs a worker process of
its own: libedgetpu aborts on USB errors (frigate #4056), a second process that opens a USB stick kills the first
(coral/edgetpu #645), and opening holds the interpreter lock for 3 s on a Pi 4 (coral/edgetpu #522).

In every runtime a missing library raises OSError and a missing device ValueError. Both become `RuntimeUnavailable`,
with advice. A file that was not compiled for the Edge TPU runs on the CPU; a compiled file does not run without the
accelerator.
"""

from __future__ import annotations

import ctypes
import importlib
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from flockmq_agent.core.interfaces.backend import Runtime, RuntimeUnavailable, first_line

__all__ = ["LIBRARY", "EdgeTpu", "find_runtime", "library_problem", "plugged_in"]

LIBRARY: Final = "libedgetpu.so.1"

USB_IDS: Final = {("1a6e", "089a"), ("18d1", "9302")}
"""Vendor and product of the USB Accelerator, before and after its firmware is loaded. Source: Coral's udev rules."""
PCI_DEVICES: Final = "apex_*"
"""Devices that the gasket driver creates for PCIe and M.2."""


class EdgeTpu(NamedTuple):
    """The Edge TPU to use: name or path of the library, and the library's `device` option (`usb`, `pci`, `usb:0`, ...).

    An empty device means any.
    """

    library: str = LIBRARY
    device: str = ""


def find_runtime(edge_tpu: EdgeTpu) -> Runtime:
    """Open the accelerator. Raises RuntimeUnavailable."""
    from flockmq_agent.inference.engine.runtimes.tflite import TfliteBackend, find_module  # noqa: PLC0415 - only workers need it

    module_name, interpreter_class = find_module()
    load_delegate = importlib.import_module(module_name).load_delegate
    options = {"device": edge_tpu.device} if edge_tpu.device else {}
    try:
        delegate = load_delegate(edge_tpu.library, options)
    except OSError as problem:
        reason = library_problem(edge_tpu.library) or first_line(problem)
        raise RuntimeUnavailable(f"no Edge TPU: {reason}, or set edge_tpu to off") from None
    except ValueError as problem:
        raise RuntimeUnavailable(
            f"no Edge TPU: it cannot be opened ({first_line(problem)}); check that it is plugged in and not in use"
        ) from None
    interpreter = partial(interpreter_class, experimental_delegates=[delegate])
    name = f"{edge_tpu.library} in {module_name.partition('.')[0]}"
    return Runtime(name, partial(TfliteBackend, interpreter))


def plugged_in(usb: Path = Path("/sys/bus/usb/devices"), devices: Path = Path("/dev")) -> str:
    """Return where the kernel sees an Edge TPU; empty if there is none."""
    for entry in sorted(usb.glob("*/idVendor")):
        try:
            found = entry.read_text().strip(), (entry.parent / "idProduct").read_text().strip()
        except OSError:
            continue  # it was just unplugged
        if found in USB_IDS:
            return f"USB {entry.parent.name}"
    return next((str(device) for device in sorted(devices.glob(PCI_DEVICES))), "")


def library_problem(library: str = LIBRARY) -> str:
    """Explain why the library cannot be loaded, with advice; empty if it can."""
    try:
        ctypes.CDLL(library)
    except OSError as problem:
        reason = first_line(problem)
        if reason.startswith(library) and "No such file" in reason:
            return f"{library} is not installed; install libedgetpu"
        return f"{library} cannot be loaded ({reason}); install what it needs, or a version for this CPU"
    return ""
