"""The Edge TPU backend: the TFLite backend with libedgetpu's delegate.

The accelerator is opened when its worker starts, and held until the worker ends. Each Edge TPU needs a worker process
of its own: libedgetpu aborts on USB errors (frigate #4056), and opening holds the interpreter lock for 3 s on a Pi 4
(coral/edgetpu #522). `engine/edge_tpu/` decides which model gets which accelerator.

In every runtime a missing library raises OSError and a missing device ValueError. Both become `RuntimeUnavailable`,
with advice. A file that was not compiled for the Edge TPU runs on the CPU; a compiled file does not run without the
accelerator.
"""

from __future__ import annotations

import ctypes
import importlib
import re
from functools import partial
from typing import Final, NamedTuple

from flockmq_agent.core.interfaces.backend import Runtime, RuntimeUnavailable, first_line

LIBRARY: Final = "libedgetpu.so.1"
LIBRARY_REMEDY: Final = "install libedgetpu1-std 16.0tf2.19.1 or later (docs/features/coral.md)"
CRASH: Final = re.compile(r"killed by (SIGSEGV|SIGBUS|SIGILL)")
"""Matches the exit of a worker whose library does not fit the runtime. After a USB error the signal is SIGABRT."""


class EdgeTpu(NamedTuple):
    """The Edge TPU that a worker opens."""

    library: str = LIBRARY
    """Name or path of libedgetpu."""
    device: str = ""
    """The library's `device` option, such as `usb` or `pci:1`, or the path of one accelerator; empty for any."""


class _ListedDevice(ctypes.Structure):
    """`struct edgetpu_device` of edgetpu_c.h."""

    _fields_ = (("type", ctypes.c_int), ("path", ctypes.c_char_p))


def find_runtime(edge_tpu: EdgeTpu) -> Runtime:
    """Open the accelerator. Raises RuntimeUnavailable."""
    from flockmq_agent.engine.runtimes import tflite  # noqa: PLC0415 - only workers need it

    module_name, interpreter_class = tflite.find_module()
    if problem := library_problem(edge_tpu.library):
        raise RuntimeUnavailable(f"{problem}; {LIBRARY_REMEDY}")
    load_delegate = importlib.import_module(module_name).load_delegate
    try:
        delegate = load_delegate(edge_tpu.library, _options(edge_tpu))
    except ValueError:  # libedgetpu reports no reason
        raise RuntimeUnavailable(
            "libedgetpu cannot open it; check its cable and power supply, and that no other program uses it"
        ) from None
    interpreter = partial(interpreter_class, experimental_delegates=[delegate])
    # A library that does not fit the runtime crashes here, before a model can be blamed for it.
    tflite.TfliteBackend(interpreter, tflite.PROBE_MODEL, 1)
    name = f"{edge_tpu.library} in {module_name.partition('.')[0]}"
    return Runtime(name, partial(tflite.TfliteBackend, interpreter))


def _options(edge_tpu: EdgeTpu) -> dict[str, str]:
    """Return the delegate's options. Raises RuntimeUnavailable.

    The delegate selects an accelerator by its position in the library's list. That position can change when a USB
    Accelerator gets its firmware, so a path is looked up just before opening.
    """
    if not edge_tpu.device.startswith("/"):
        return {"device": edge_tpu.device} if edge_tpu.device else {}
    library, count = ctypes.CDLL(edge_tpu.library), ctypes.c_size_t()
    library.edgetpu_list_devices.restype = ctypes.POINTER(_ListedDevice)
    listed = library.edgetpu_list_devices(ctypes.byref(count))
    paths = [listed[at].path.decode() for at in range(count.value)]
    library.edgetpu_free_devices(listed)
    if edge_tpu.device not in paths:
        raise RuntimeUnavailable(f"libedgetpu lists {paths}, but not {edge_tpu.device}")
    return {"device": f":{paths.index(edge_tpu.device)}"}


def library_problem(library: str = LIBRARY) -> str:
    """Explain why the library cannot be loaded; empty if it can. This opens no accelerator."""
    try:
        ctypes.CDLL(library)
    except OSError as problem:
        reason = first_line(problem)
        if reason.startswith(library) and "No such file" in reason:
            return f"{library} is not installed"
        return f"{library} cannot be loaded ({reason})"
    return ""


def explain_crash(reason: str) -> str:
    """Return cause and remedy if a worker's failure was a crash of the library; empty for any other failure."""
    crash = CRASH.search(reason)
    if crash is None:
        return ""
    return (
        f"libedgetpu crashed with {crash[1]}, as Google's version 16.0 does with current runtimes; {LIBRARY_REMEDY}, "
        "and restart the device"
    )
