"""Counts the bytecodes that the agent and the broker execute, by cause and by function.

A call has the cause of the first entry of `CAUSES` that its place begins with, or else that of its caller. Libraries
are not counted. Versions of Python differ in their bytecodes, so compare only counts of the same version.
"""

from __future__ import annotations

import re
import sys
from collections import Counter
from functools import cache
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from collections.abc import Callable
    from types import CodeType, FrameType

CAUSES: Final = {
    "frames in": (
        "broker/server/links/manager:Links.link_frame",
        "broker/server/links/manager:Links._receive",
        "broker/server/transport/byte_stream:ByteStream.data_received",
    ),
    "frames out": ("broker/server/links/manager:Links.send_frames",),
    "datagrams": ("broker/services/datagrams/",),
    "publishing": ("broker/node/publisher:Publisher.publish",),
    "commits": ("broker/storage/", "broker/node/turn:Turn._commit"),
    "mesh timers": ("broker/mesh/state_machine:Mesh.handle_timer",),
    "dispatch": ("broker/node/subscribers:", "agent/core/parts/supervisor:PartSupervisor.deliver"),
    "turns": ("broker/node/turn", "broker/node/triage:"),
    "lost objects": ("agent/world/floor/lost:", "features/hall/lost_objects/"),
    "reducer": ("agent/world/reducer:World.apply", "agent/world/reducer:World._apply"),
    "own scans": (
        "agent/sensors/",
        "features/floor_tracker/",
        "features/tracking/",
        "features/mqtt_sensors/",
    ),
    "decisions": (
        "agent/inference/",
        "agent/models/",
        "agent/engine/",
        "features/rules/",
        "features/hall/commands/",
        "features/hall/release/",
    ),
    "interest": ("agent/fleet/interest/",),
    "status, telemetry": (
        "agent/fleet/",
        "agent/operations/",
        "features/hall/stops/",
        "features/history/",
        "features/power/",
    ),
}
"""By cause: where it begins, as `package/module:function`."""
OTHER: Final = "other"


class BytecodeCounter:
    """Counts while it is entered."""

    def __init__(self) -> None:
        self._tracers: dict[tuple[str, CodeType], Callable[..., None]] = {}
        self._causes: dict[object, str] = {}
        """By tracer: its cause."""
        self._counts: dict[tuple[str, CodeType], Callable[[], int]] = {}

    def __enter__(self) -> None:
        # Python 3.12 reports opcodes only if some frame has asked for them before tracing starts.
        sys._getframe().f_trace_opcodes = True  # noqa: SLF001 - it is documented
        sys.settrace(self._on_call)

    def __exit__(self, *_: object) -> None:
        sys.settrace(None)

    def by_function(self) -> Counter[tuple[str, str]]:
        """Return the counts by cause and function."""
        counts: Counter[tuple[str, str]] = Counter()
        for (cause, code), count in self._counts.items():
            counts[cause, _place(code)[0]] += count()
        return counts

    def by_cause(self) -> Counter[str]:
        """Return the counts by cause."""
        counts: Counter[str] = Counter()
        for (cause, _), count in self._counts.items():
            counts[cause] += count()
        return counts

    def _on_call(self, frame: FrameType, _event: str, _: object) -> Any:
        place, cause = _place(frame.f_code)
        if not place:
            return None
        caller = frame.f_back
        while caller and not cause:
            cause, caller = self._causes.get(caller.f_trace, ""), caller.f_back
        key = cause or OTHER, frame.f_code
        # Python 3.13 reports opcodes only if the frame has its tracer when it asks for them.
        frame.f_trace = self._tracers.get(key) or self._add_tracer(key)
        frame.f_trace_lines, frame.f_trace_opcodes = False, True
        return frame.f_trace

    def _add_tracer(self, key: tuple[str, CodeType]) -> Callable[..., None]:
        count = 0

        def tracer(_frame: FrameType, event: str, _: object) -> None:
            nonlocal count
            if event == "opcode":
                count += 1

        self._tracers[key], self._causes[tracer], self._counts[key] = tracer, key[0], lambda: count
        return tracer


@cache
def _place(code: CodeType) -> tuple[str, str]:
    """Return a function's place and its own cause. Each is empty if it has none."""
    found = re.fullmatch(r".*/flockmq[_/]((?:agent|broker|features)/.*)\.py", code.co_filename)
    place = f"{found[1]}:{code.co_qualname}" if found else ""
    return place, next((cause for cause, at in CAUSES.items() if place.startswith(at)), "")
