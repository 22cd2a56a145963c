"""Finds objects that a device misses because they are in another frame.

Scans and reports share one rule: what is in a frame that no `[floor]` has stays off the map, and is a problem. A scan's
device says so at once. Obstacle events may name any frame, since subscribers can use it, so each reader checks them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_agent.contract.payloads.problem import BAD, NOTE
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.core.problems.problem_list import RECENT_S
from flockmq_agent.world.summaries.fleet_frames import configured_frames

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_agent.world.reducer import World

SETTLE_S: Final = 10.0
"""How long another device may take to name its frame, or to publish its first report."""


def frame_problems(world: World, now_ns: int) -> Iterator[ProblemFinding]:
    """Yield each frame with objects that no `[floor]` has, and the device's own one if all others are elsewhere."""
    state = world.floor_state
    own, writers = state.default_frame, _writers(world, now_ns)
    if writers.keys() <= {own} or not (own or state.needs):
        return
    frames = configured_frames(world.snapshot()) | ({own} if own else set())
    if not frames:
        return  # nobody has a place or a zone, so nothing is missed
    for frame in sorted(writers.keys() - frames):
        yield ProblemFinding(
            "frame", f'objects in the frame "{frame}" are missed, since no [floor] has that frame',
            f"they are reported by {', '.join(sorted(writers[frame]))}",
            f'report them in "{own or min(frames)}"; if they are on another floor, give a device there that frame and '
            "a pose in [floor]", BAD if state.needs else NOTE, about=frame, after_s=SETTLE_S,
        )  # fmt: skip
    used = {frame for frame in frames & writers.keys() if writers[frame] - {world.device}}
    if own and used and own not in used:
        yield ProblemFinding(
            "frame", f'no other observer uses the frame "{own}"', f"they use {', '.join(sorted(used))}",
            "write the same frame in [floor] on all devices of one floor", NOTE, after_s=SETTLE_S,
        )  # fmt: skip


def _writers(world: World, now_ns: int) -> dict[str, set[str]]:
    """Return by frame the devices that have scans or obstacles in it, or that have reported one recently."""
    writers = {
        frame: {observer.device for observer in floor.observers}
        | {observed.device for observed in floor.untracked}
        for frame, floor in world.floors().items()
    }
    for frame, (reported_ns, device) in world.floor_state.last_reported.items():
        if now_ns - reported_ns < RECENT_S * 1e9:  # an obstacle may be gone before anybody looks
            writers.setdefault(frame, set()).add(device)
    return {frame: devices for frame, devices in writers.items() if devices}
