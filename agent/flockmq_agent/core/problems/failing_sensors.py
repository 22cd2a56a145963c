"""Describes the sensors that send NaN or infinity, for the status."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_agent.contract.payloads.problem import NOTE
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.core.problems.problem_list import RECENT_S

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_agent.world.views.failure_log import FailingSensor

FAILING_S: Final = 5.0
"""How long a sensor must fail before it is named: half the default age at which functions leave its last value out."""


def failure_problems(device: str, sensor: FailingSensor, now_ns: int) -> Iterator[ProblemFinding]:
    """Yield a note if a sensor keeps failing, or if a recent failure may have surprised a program."""
    field = repr(sensor.field[:64])
    failing_s = 0.0 if sensor.since_ns is None else (now_ns - sensor.since_ns) / 1e9
    if failing_s >= FAILING_S:
        yield ProblemFinding(
            "measurement", f"the reading {sensor.name} keeps failing",
            f"its field {field} is NaN or infinite, so it does not count for rules or for `requires`",
            "check the sensor. If that field normally has no value, list only the other fields in `fields` of its "
            "mapping in [sensor]. Without a mapping, omit the field or send null. Never do that for a failed "
            "measurement, because even a reading that contains only null satisfies `requires`",
            NOTE, device, sensor.name, failing_s,
        )  # fmt: skip
    elif sensor.gave_none_ns is not None and now_ns - sensor.gave_none_ns < RECENT_S * 1e9:
        yield ProblemFinding(
            "measurement", f"the reading {sensor.name} contained NaN or infinity",
            f"Python features and programs got None for its field {field}, along with the other fields",
            "make them skip readings that contain None, or do not publish a failed measurement",
            NOTE, device, sensor.name,
        )  # fmt: skip
