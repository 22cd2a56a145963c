"""The scenarios by name: one for each of the fourteen protocol rules, and others by their subject."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, cast

from sim.scenarios import (
    busy_hall,
    departed,
    late_gap,
    rule_01,
    rule_02,
    rule_03,
    rule_04,
    rule_05,
    rule_06,
    rule_07,
    rule_08,
    rule_09,
    rule_10,
    rule_11,
    rule_12,
    rule_13,
    rule_14,
    wrong_clock,
)

if TYPE_CHECKING:
    from sim.scene import Scenario

__all__ = ["SCENARIOS"]

SCENARIOS: Final = {
    f"rule_{number:02}": cast("Scenario", module)
    for number, module in enumerate(
        (
            rule_01, rule_02, rule_03, rule_04, rule_05, rule_06, rule_07,
            rule_08, rule_09, rule_10, rule_11, rule_12, rule_13, rule_14,
        ),
        start=1,
    )
} | {
    "busy_hall": cast("Scenario", busy_hall),
    "departed": cast("Scenario", departed),
    "late_gap": cast("Scenario", late_gap),
    "wrong_clock": cast("Scenario", wrong_clock),
}  # fmt: skip
