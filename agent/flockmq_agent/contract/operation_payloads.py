"""Builds the payloads of operations from the arguments of the methods that `Device` and `Fleet` share."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from flockmq_agent.contract.errors import OperationRefused
from flockmq_agent.contract.limits import OBSTACLE_TTL_S

__all__ = ["record_payload", "report_payload"]


def report_payload(
    kind: str,
    x_m: float | None,
    y_m: float | None,
    *,
    ttl_s: float,
    frame: str,
    shared: bool,
    fields: Mapping[str, Any],
) -> dict[str, Any]:
    """Return the report of an obstacle. Without x and y, `fields` must have its latitude and longitude.

    Defaults are left out. They would hide a near miss among the fields, and release 0.9.0 refuses the key `shared`.
    """
    report = {**fields, "kind": kind, "x_m": x_m, "y_m": y_m, "frame": frame}
    if ttl_s != OBSTACLE_TTL_S:
        report["ttl_s"] = ttl_s
    if shared:
        report["shared"] = shared
    return report


def record_payload(record: object, ttl_s: float | None) -> object:
    """Return a record with its lifetime. Raises OperationRefused if the record has no place for that."""
    if ttl_s is None:
        return record
    if record is not None and not isinstance(record, Mapping):
        raise OperationRefused(
            f"{record!r:.60} has no place for ttl_s", 'pass a dictionary, such as {"value": 4}'
        )
    return {**(record or {}), "ttl_s": ttl_s}
