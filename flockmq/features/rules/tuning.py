"""Overrides a rule's limits at run time with a setting: `flockmq setting set rule-gas '{"above": 9000}'`.

A setting can change only limits and times. The watched values and the actions of a rule come from device.toml.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Any, Final

import msgspec
from msgspec import UNSET, Meta, UnsetType
from msgspec.structs import replace

from flockmq_agent.core.config.error_messages import ValidationExplainer
from flockmq_agent.core.config.tables.rules import Number, Scalar, Seconds, rules_problem

if TYPE_CHECKING:
    from flockmq_agent.core.config.tables.rules import RuleConfig

PREFIX: Final = "rule-"
"""Name prefix of the settings that override rules."""


class _Tuning(msgspec.Struct, forbid_unknown_fields=True):
    """The fields that a setting may override; see `RuleConfig`."""

    above: Number | UnsetType = UNSET
    below: Number | UnsetType = UNSET
    equals: Scalar | UnsetType = UNSET
    silent_s: Annotated[float, Meta(ge=1, le=1e6)] | UnsetType = UNSET
    until: Number | UnsetType | None = UNSET
    for_s: Seconds | UnsetType = UNSET
    pause_s: Annotated[float, Meta(ge=1, le=1e6)] | UnsetType = UNSET


def tuned(config: RuleConfig, value: Any, device: str) -> RuleConfig:
    """Return a rule's configuration with the overrides of a setting applied.

    Raises:
        ValueError: The setting is malformed, or would make the rule invalid.
    """
    if not isinstance(value, dict):
        raise ValueError('the setting must be an object such as {"above": 9000}')  # noqa: TRY004 - the wrong type is in the JSON, not in an argument
    try:
        tuning = msgspec.convert(value, _Tuning)
    except msgspec.ValidationError as error:
        raise ValueError(ValidationExplainer(_Tuning, {}).explain(str(error))) from None
    fields = {name: getattr(tuning, name) for name in tuning.__struct_fields__}
    changed = replace(
        config, **{name: value for name, value in fields.items() if value is not UNSET}
    )
    if problem := rules_problem((changed,), device):
        raise ValueError(problem)
    return changed
