"""A network whose devices take time to compute, so that each can be given less CPU time than it needs.

A device works in passes, like an event loop. A pass takes all that has arrived and is due, and its frames leave when
its CPU time has been spent. What arrives meanwhile waits for the next pass. A slow device therefore has long passes
with many messages each, and its neighbours see a late link that loses nothing.

The costs are those of a rover among nine on x86 (`bench rovers`, profiled), where it needs about 8 % of a core.
"""

from __future__ import annotations

from collections import Counter
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from flockmq_broker.mesh.limits import MS
from flockmq_broker.mesh.wire.frame import decode_frame
from sim.network import Network

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from sim.device import Device
    from sim.links import Edge
    from sim.path import Path

__all__ = ["SlowDevices"]

PASS_MS: Final = 0.2
FRAME_IN_MS: Final = 0.05
FRAME_OUT_MS: Final = 0.12
RECORD_MS: Final = 0.07
DELIVERY_MS: Final = 0.06
MODEL_MS: Final = 2.5
"""The model and the rest of the agent. They run once in MODEL_INTERVAL_MS, or once in each pass if that is longer."""
MODEL_INTERVAL_MS: Final = 100


class _Loop:
    """The event loop of one device."""

    def __init__(self) -> None:
        self.core_share = 1.0
        self.ready: list[Callable[[], None]] = []
        self.is_running = False
        self.owed_ms = 0.0
        """The CPU time of the work so far that has not passed yet."""
        self.spent_ms = 0.0
        self.next_model_ns = 0


class SlowDevices(Network):
    """Devices with a whole core each, until `throttle` gives them less. The arguments are those of `Network`."""

    def __init__(self, names: list[str], edges: Iterable[Edge], seed: int, **options: Any) -> None:
        self._loops = {name: _Loop() for name in names}
        self.record_bytes: Counter[int] = Counter()
        """The bytes that have arrived, by kind of record."""
        super().__init__(names, edges, seed, **options)

    def throttle(self, name: str, core_share: float) -> None:
        """Give a device this share of a core."""
        self._loops[name].core_share = core_share

    def cpu_ms(self, name: str) -> float:
        """Return the CPU time that a device has used."""
        return self._loops[name].spent_ms

    def call_soon(self, name: str, work: Callable[[], None]) -> None:
        """Run something in a device's next pass."""
        loop = self._loops[name]
        loop.ready.append(work)
        if not loop.is_running:
            loop.is_running = True
            self.at(self.now_ns, self._begin_pass, name)

    def turn(self, name: str) -> None:
        """End a turn of a device at the end of its present pass, or of a new one."""
        if not self._loops[name].is_running:
            self.call_soon(name, lambda: None)

    def _begin_pass(self, name: str) -> None:
        loop = self._loops[name]
        ready, loop.ready = loop.ready, []
        for work in ready:
            work()
        loop.owed_ms += PASS_MS
        if self.now_ns >= loop.next_model_ns:
            loop.next_model_ns = self.now_ns + MODEL_INTERVAL_MS * MS
            loop.owed_ms += MODEL_MS
        self.after(loop.owed_ms / loop.core_share, self._end_pass, name)
        loop.spent_ms, loop.owed_ms = loop.spent_ms + loop.owed_ms, 0

    def _end_pass(self, name: str) -> None:
        loop, frames = self._loops[name], self.frames
        loop.owed_ms += DELIVERY_MS * len(self.devices[name].running.events)
        super().turn(name)
        loop.owed_ms += FRAME_OUT_MS * (self.frames - frames)
        loop.is_running = bool(loop.ready)
        if loop.ready:
            self._begin_pass(name)

    def _timer(self, what: tuple[Device, int, int]) -> None:
        if what[0].timer_ns == what[2]:
            self.call_soon(what[0].name, partial(self._run_timer, what, self.now_ns))

    def _run_timer(self, what: tuple[Device, int, int], due_ns: int) -> None:
        what[0].running.lag.on_timer(self.now_ns - due_ns, self.now_ns)
        super()._timer(what)

    def _receive(self, path: Path, frame: bytes) -> None:
        self.call_soon(path.target, partial(self._read, path, path.session, frame))

    def _read(self, path: Path, session: int, frame: bytes) -> None:
        if session == path.session:
            records = list(decode_frame(frame))
            for kind, body in records:
                self.record_bytes[kind] += len(body)
            self._loops[path.target].owed_ms += FRAME_IN_MS + RECORD_MS * len(records)
            super()._receive(path, frame)
