"""The summary of a junction's reading in the table of `flockmq world`."""

from collections.abc import Mapping
from typing import Any, Final

from flockmq_agent.contract.payloads.junction import JUNCTION_FIELDS

_NOT_CUSTOM: Final = JUNCTION_FIELDS | {"age_ms"}


def summarise_junction(entry: Mapping[str, Any]) -> dict[str, Any]:
    """Return the vehicle counts and any custom fields of a junction's entry in the world's report."""
    custom = {key: value for key, value in entry.items() if key not in _NOT_CUSTOM}
    return {"vehicles": entry.get("vehicles"), "standing": entry.get("standing"), **custom}
