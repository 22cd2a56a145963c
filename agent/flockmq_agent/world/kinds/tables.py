"""Tables: records of any JSON, each retained on `table/{name}/{key}`.

    table/targets/t7/priority      a field of a record; `table/targets/t7` is the whole record

This kind has no `Merge` and no merged value. The mesh merges retained values itself, clients subscribe to the records,
and `world/views/tables.py` only indexes them.
"""

import re
from collections.abc import Mapping
from typing import Annotated, Any, Final, NamedTuple

import msgspec
from msgspec import Meta

from flockmq_agent.contract.errors import OperationRefused
from flockmq_agent.contract.failed_fields import failed_fields_of_record
from flockmq_agent.contract.limits import RECORD_TTL_S_MAX
from flockmq_agent.contract.operations import (
    Form,
    InputWarning,
    WithWarning,
    near_miss,
    read_free_form,
    read_struct,
)
from flockmq_agent.contract.text.non_finite import with_nulls
from flockmq_agent.contract.typed_names import read_name
from flockmq_agent.world.kinds.base import Paths, SharedKind
from flockmq_agent.world.snapshot import Snapshot
from flockmq_agent.world.views.fields import split_field
from flockmq_agent.world.views.retained_values import decode_value
from flockmq_agent.world.views.tables import TableQuery

_LIKE_JSON: Final = re.compile(
    r"""b?['`\u2018]\s*([{\[].*|-?[\d.]+.)  # within the quotes that a Windows shell passes on
    | (\#|//|/\*).*(\n|\*/)\s*[-{\[\d].*    # below a comment
    | \+\d{1,6} | [+-]?\d*[.,]\d+ | -?(nan|inf|infinity)""",
    re.DOTALL | re.IGNORECASE | re.VERBOSE,
)
"""Texts that are not JSON, but were probably meant as an object or a number."""
_OWN_FIELD: Final = re.compile(r"ttl|lifetime.*|expires_?in", re.IGNORECASE)
"""Field names that resemble `ttl_s` but may be ordinary data, as in records of packets, parts and tokens."""


class _Record(msgspec.Struct):
    ttl_s: Annotated[float, Meta(ge=1, le=RECORD_TTL_S_MAX)] | None = None


class RecordToPut(NamedTuple):
    """The payload of the verb `put`."""

    payload: bytes
    ttl_s: float | None = None
    failed_fields: tuple[str, ...] = ()
    """The fields that were NaN or infinite. The empty name stands for the whole record."""


def _read_record(text: str) -> RecordToPut | WithWarning:
    """Return a record and its lifetime. JSON stays as typed, other text becomes a string, and empty text `{}`."""
    try:
        value = read_free_form(text := text or "{}")
    except ValueError:
        if text.startswith(('"', "{", "[")):
            raise
        return _as_text(text)
    if text == "null":
        raise ValueError("null is not a valid record; to remove one, use the verb remove")
    if value is None:
        return _as_text(text)
    fields = value if isinstance(value, dict) else {}
    ttl_s = read_struct(fields, text, _Record).ttl_s
    record = RecordToPut(with_nulls(text.encode()), ttl_s, failed_fields_of_record(text))
    if not (other := near_miss(fields, "ttl_s")):
        return record
    remedy = 'give the TTL as ttl_s, or add "ttl_s": null if the record has none'
    if not _OWN_FIELD.fullmatch(other):
        raise ValueError(f"{other!r:.40} looks like ttl_s; {remedy}")
    reason = f"{other!r:.40} is stored as a field, so the record does not expire"
    return WithWarning(record, InputWarning(reason, remedy))


def _as_text(text: str) -> RecordToPut | WithWarning:
    has_failed = text.strip(" +-").lower() in {"nan", "inf", "infinity"}
    record = RecordToPut(msgspec.json.encode(text), None, ("",) if has_failed else ())
    if not _LIKE_JSON.fullmatch(text):
        return record
    reason = f"{text!r:.60} is not valid JSON, so it is stored as text"
    remedy = "send JSON without single quotes or comments, a number such as 4.5, or a text in double quotes"
    return WithWarning(record, InputWarning(reason, remedy))


def record_payload(record: object, ttl_s: float | None) -> object:
    """Return a record with `ttl_s` added, if given. Raises OperationRefused unless the record is a mapping."""
    if ttl_s is None:
        return record
    if record is not None and not isinstance(record, Mapping):
        raise OperationRefused(
            f"{record!r:.60} is not a dictionary, so ttl_s cannot be added to it",
            'pass a dictionary, such as {"value": 4}',
        )
    return {**(record or {}), "ttl_s": ttl_s}


def _split_path(rest: str) -> tuple[str, str] | None:
    table, _, rest = rest.partition("/")
    key, field = split_field(rest, "/") or ("", "")
    table, key = read_name(table), key if key == "+" else read_name(key)
    return (f"{table}/{key}", field) if table and key else None


def _find(world: Snapshot, name: str, field: str, _now_ns: int) -> Any:
    table, _, key = name.partition("/")
    return world.table_values.get(TableQuery(table, key, field))


_EXAMPLE: Final = 'JSON such as {"depth_m": 4}, optionally with "ttl_s",'
_FORMS: Final = "table/NAME/KEY or table/NAME/KEY/FIELD, with + as the key in a function"
KIND: Final = SharedKind(
    "table",
    {
        "put": Form(_read_record, _EXAMPLE, "NAME/KEY"),
        "remove": Form(names="NAME/KEY", undoes=True),
        "clear": Form(undoes=True),
    },
    field="tables",
    paths=Paths("table", _FORMS, _split_path, _find),
    report=lambda tables: {
        name: {"size": table.size, "first": {key: decode_value(one) for key, one in table.first}}
        for name, table in sorted(tables.items())
    },
)
