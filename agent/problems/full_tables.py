"""Finds tables that are full, and who fills them."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq.agent.payloads.problem import BAD, NOTE
from flockmq.agent.problems.found import Found

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq.agent.reports.report_fields import DeviceReport

__all__ = ["full_tables"]

MIB: Final = 1024 * 1024
_DELETE: Final = "delete unused topics by publishing an empty retained message"


def full_tables(report: DeviceReport) -> Iterator[Found]:
    """Yield which tables have no free places, and what did not fit."""
    for table, crowd in report.crowds.items():
        if crowd:
            yield Found(
                "table", f"all places for {table} are taken", crowd,
                "let it use fewer names; those that are used no more make room", NOTE, about=table,
            )  # fmt: skip
    if report.history is not None and report.history.left_out:
        yield Found(
            "table", f"the history has no place for {report.history.left_out} values",
            report.history.crowd, "let it send fewer; values that were silent for a day make room",
            NOTE, about="history",
        )  # fmt: skip
    for what, count in report.left_out.items():
        yield Found(
            "table", f"{what} takes too much memory", f"{count} values left out, the oldest first",
            "let that device publish on fewer topics, or less on each", NOTE, about=what, times=count,
        )  # fmt: skip
    yield from _retained(report)


def _retained(report: DeviceReport) -> Iterator[Found]:
    retained = report.retained
    for name, share in retained.shares.items():
        if share.full:
            used = (
                f"{share.topics:,} of {share.topics_max:,} topics, {share.size_bytes / MIB:.1f} of "
                f"{share.bytes_max / MIB:.0f} MiB in the whole fleet"
            )
            crowd = f"; {retained.crowd}" if retained.crowd and name == "programs" else ""
            yield Found(
                "table", f"retained values of {name} are nearly full", used + crowd, _DELETE, NOTE,
                about=f"retained {name}",
            )  # fmt: skip
    if retained.not_retained:
        yield Found(
            "not_retained", "no room to retain values, so only current subscribers received them",
            f"{retained.not_retained}, the last: {retained.last_not_retained}", _DELETE, BAD,
            times=retained.not_retained,
        )  # fmt: skip
    if retained.gave_way:
        yield Found(
            "gave_way", "retained values were deleted",
            f"{retained.gave_way}, as two parts of the fleet connected that had too many together",
            _DELETE, BAD, times=retained.gave_way,
        )  # fmt: skip
