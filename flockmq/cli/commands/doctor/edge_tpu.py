"""Checks Edge TPUs and their library without opening them, so that a running device is not disturbed."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq.cli.commands.doctor.finding import Finding
from flockmq.cli.commands.doctor.system_programs import output_of
from flockmq_agent.engine.edge_tpu.hardware import find_accelerators
from flockmq_agent.engine.runtimes.edgetpu import LIBRARY_REMEDY, library_problem

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_agent.engine.edge_tpu.hardware import Accelerator

USB_3_MBIT_S: Final = 5_000
FORK_MARK: Final = "tf"
"""Matches the TensorFlow version that maintained builds of libedgetpu state, as in 16.0tf2.19.1. Google's builds state
none."""


def check_edge_tpus(library: str) -> Iterator[Finding]:
    """Check each accelerator that the kernel lists, and the library with this name or path."""
    accelerators = find_accelerators()
    if not accelerators:
        yield Finding("ok", "no Edge TPU; models run on the CPU")
        return
    for accelerator in accelerators:
        if accelerator.is_claimed:
            yield Finding("ok", f"Edge TPU {accelerator} is in use, by a device or another program")
        elif obstacle := accelerator.obstacle():
            yield Finding("warn", f"Edge TPU {accelerator} cannot be used", obstacle)
        else:
            yield check_connection(accelerator)
    package = "" if "/" in library else library_package()
    if problem := library_problem(library):
        yield Finding("warn", f"the Edge TPU cannot be used: {problem}", LIBRARY_REMEDY)
    elif package and FORK_MARK not in package:
        yield Finding(
            "warn", f"{package} is Google's build, which crashes current runtimes", LIBRARY_REMEDY
        )
    else:
        what = f"{package or library} is installed; `flockmq doctor --accelerator` tests whether it works"
        yield Finding("ok", what)


def check_connection(accelerator: Accelerator) -> Finding:
    """Check the speed of an accelerator's connection."""
    speed = accelerator.usb_mbit_s
    what = f"Edge TPU {accelerator}" + (f", connected at {speed} Mbit/s" if speed else "")
    if 0 < speed < USB_3_MBIT_S:
        return Finding("warn", what, "a USB 3 port and cable make it about three times as fast")
    return Finding("ok", what)


def library_package() -> str:
    """Return name and version of Debian's package of libedgetpu; empty if none is installed."""
    form = "${db:Status-Abbrev}${Package} ${Version}\n"
    lines = output_of("dpkg-query", "--show", "--showformat", form, "libedgetpu1-*").splitlines()
    return next((line[2:].strip() for line in lines if line[1:2] == "i"), "")
