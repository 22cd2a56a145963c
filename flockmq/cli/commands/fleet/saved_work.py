"""Tells, after a revocation, which settings the operator has saved, and what becomes of them."""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from flockmq.cli.output.text import print_line
from flockmq_agent.core.interfaces.commissioning import STOP_SETTING, is_saved_work
from flockmq_agent.core.signed_documents.kinds import format_key
from flockmq_agent.fleet.settings.report import KnownSetting

if TYPE_CHECKING:
    from collections.abc import Iterator


def print_saved_work(operator: str, report: bytes | None) -> None:
    """Print the settings whose last change is this operator's, given a device's report; None if no device was asked."""
    for line in _lines(operator, report):
        print_line(line)


def _lines(operator: str, report: bytes | None) -> Iterator[str]:
    confirm = f"another operator runs `flockmq setting confirm {operator}`"
    if report is None:
        yield (
            f"floor plans, zones and calibrations that {operator} has saved remain in force, but the areas that "
            f"they cover count as unwatched until {confirm}; `flockmq status` then lists them"
        )
        return
    settings = msgspec.json.decode(report, type=dict[str, KnownSetting]).items()
    last = {key: setting.history[-1] for key, setting in settings if setting.history}
    saved = [key for key, version in last.items() if version.operator == operator]
    stops = [key for key in saved if key.rpartition("/")[2] == STOP_SETTING]
    ended = [key for key in saved if not is_saved_work(key.rpartition("/")[2])]
    work_keys = [key for key in saved if key not in stops and key not in ended]
    for keys, heading in (
        (stops, "the swarm's stop setting stays as it is until another operator changes it:"),
        (
            work_keys,
            f"these settings of {operator} remain in force, but their areas count as unwatched until {confirm}:",
        ),
        (
            ended,
            f"these settings of {operator} no longer apply, and another operator's earlier value applies again:",
        ),
    ):
        if keys:
            yield heading
            yield from (f"  {format_key(key)}: {last[key].version}" for key in keys)
    if not saved:
        yield f"{operator} has saved no setting that is in force"
