"""Finds and constructs a swarm folder's hardware, and intercepts its methods."""

from __future__ import annotations

import contextlib
import importlib
import os
from functools import wraps
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any

from rover_control.errors import UsageError

if TYPE_CHECKING:
    from collections.abc import Callable


def hardware_class() -> Any:
    """Import the class `Rover`, as `run` describes."""
    is_real = os.environ.get("FLOCKMQ_PRETEND") != "1" and find_spec("real_hardware")
    module = importlib.import_module("real_hardware" if is_real else "hardware")
    if not hasattr(module, "Rover"):
        raise UsageError(f"{module.__name__}.py needs a class `Rover`")
    return module.Rover


def build_hardware(
    kind: Any, *arguments: object, on_created: Callable[[Any], None] = lambda _: None
) -> Any:
    """Construct the hardware. If its `__init__` fails, try `stop` on what that has built, and raise the error.

    The previous agent may have been killed at full speed, and a sensor that does not open must not keep the motors
    running. `on_created` gets the object before its `__init__` begins.
    """
    if type(kind).__call__ is not type.__call__:  # a function or a metaclass constructs it
        return kind(*arguments)
    hardware = kind.__new__(kind, *arguments)
    if isinstance(hardware, kind):
        on_created(hardware)
        try:
            hardware.__init__(*arguments)
        except BaseException:
            try_stop(hardware)
            raise
    return hardware


def try_stop(hardware: Any) -> bool:
    """Call `stop` of hardware that may be incomplete, and return whether that has worked."""
    with contextlib.suppress(Exception):
        hardware.stop()
        return True
    return False


def guard_method(hardware: Any, name: str, guard: Callable[..., Any]) -> None:
    """Pass each call of one object's method to `guard`, as the method, its arguments and its keyword arguments."""
    if (method := getattr(hardware, name, None)) is None:
        return
    guarded = wraps(method)(lambda *values, **named: guard(method, values, named))
    try:
        object.__setattr__(hardware, name, guarded)
    except (AttributeError, TypeError):  # it has `__slots__`, and other rovers may share its class
        kind, members = type(hardware), {"__slots__": (), name: staticmethod(guarded)}
        with contextlib.suppress(TypeError):  # a compiled class does not look its methods up
            object.__setattr__(hardware, "__class__", type(kind.__name__, (kind,), members))
