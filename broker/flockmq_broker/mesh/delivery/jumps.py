"""Moves a reliable stream to a position without the bundles before it, and tells the tables that follow the stream.

At a stream's start those bundles are history (`repair/rebuild.py`). Later they leave a hole (`tables/holes.py`).
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_broker.mesh.events import Gap

if TYPE_CHECKING:
    from flockmq_broker.mesh.state import MeshState
    from flockmq_broker.mesh.wire.bundle import Position, Stream


def start_stream(state: MeshState, stream: Stream, position: Position) -> None:
    """Start a stream at a position. Everything up to it is history, which is requested as `rebuild`."""
    state.streams.add_reliable(stream, position, rebuild=state.rebuild.is_active)
    if state.rebuild.is_active:
        state.rebuild.note(stream)
    # Bundles that were waiting in the reorder buffer may have been evicted from the log already.
    state.log.raise_low_water_mark(stream, position)
    state.streams.note_incarnation(stream[0], position[0])
    state.departures.on_stream_started(stream[0])
    state.loss_counts.expect_totals()
    state.vector.mark_advanced(stream, state.changes)


def open_hole(
    state: MeshState, stream: Stream, after: Position, upto: Position, now_ns: int
) -> None:
    """Report missing bundles that a stream has moved past, and record their range so that they can arrive later."""
    state.events.append(Gap(*stream, after, upto))
    state.holes.open(stream, after, upto, now_ns)
    give_up_holes(state, now_ns)
    state.hole_search.on_progress(now_ns)


def give_up_holes(state: MeshState, now_ns: int) -> None:
    """Report ranges of missing bundles as lost if they are too old, or if there are too many ranges."""
    for stream, after, upto in state.holes.give_up(now_ns):
        state.events.append(state.loss_counts.give_up(stream, after, upto))
