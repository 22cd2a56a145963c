"""Tells a device's records on `commands/{device}` and `wanted/{device}` from other messages on these topics.

Programs may use these topics too. A payload is a record if it is a JSON object
with one of the record's keys. Only records follow the topic contract, and only their device may publish them.
"""

from typing import Final

import msgspec

from flockmq_broker.topics.contract import Writer, classify

_MISSING: Final = msgspec.Raw()


class _Reservation(msgspec.Struct):
    exclusive: msgspec.Raw = _MISSING


class _Interest(msgspec.Struct):
    filters: msgspec.Raw = _MISSING
    joins: msgspec.Raw = _MISSING


_KEYS: Final[dict[str, type[msgspec.Struct]]] = {"commands": _Reservation, "wanted": _Interest}


def has_records(topic: str) -> bool:
    """Return whether a device may keep a record on a topic."""
    return classify(topic).writer is Writer.RECORD


def is_record(topic: str, payload: bytes) -> bool:
    """Return whether a payload on such a topic is a record, valid or not."""
    try:
        keys = msgspec.json.decode(payload, type=_KEYS[classify(topic).name])
    except (ValueError, RecursionError):
        return False
    return any(msgspec.structs.astuple(keys))
