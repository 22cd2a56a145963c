"""The values of paths that belong to the whole fleet, and that no single message carries.

    set/tasks/size                  the number of elements; 0 for a set that nobody has written
    set/tasks/has.dig               whether the set has the element `dig`
    alive/devices/size              the living devices, this one included, as a set; also `has.r2`
    alive/agents/has.r2/driver      the living agents, as a set of DEVICE/NAME
    setting/limits/max              a field of a setting; `setting/speed` is the whole value
    retained/swarm/goal#x           a field of the value that is retained on `swarm/goal`; without `#`, the whole value
    table/targets/t7/priority       a field of a record; `table/targets/t7` is the whole record

No topic has a `#`, so it can separate a topic of any depth from the field. This module does no I/O and keeps no state.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from flockmq_agent.contract.typed_names import normal_text, read_name
from flockmq_broker.api.topics import is_id, is_publishable

if TYPE_CHECKING:
    from collections.abc import Collection

    from flockmq_agent.world.snapshot import Snapshot

__all__ = ["FLEET_FORMS", "fleet_value", "join_path", "split_path"]

FLEET_FORMS: Final = {
    "set": "set/NAME/size or set/NAME/has.ELEMENT",
    "alive": "alive/devices/ or alive/agents/, and then size, has.DEVICE or has.DEVICE/AGENT",
    "setting": "setting/NAME or setting/NAME/FIELD",
    "retained": "retained/TOPIC or retained/TOPIC#FIELD, without wildcards",
    "table": "table/NAME/KEY or table/NAME/KEY/FIELD, with + as the key in a function",
}
"""The forms of the paths, by their first level."""
_HAS: Final = "has."


def split_path(kind: str, rest: str) -> tuple[str, str] | None:
    """Return the name and the field in what follows a path's kind; None if that has none of the `FLEET_FORMS`."""
    if kind == "table":
        return _split_record_path(rest)
    name, mark, field = rest.partition("#" if kind == "retained" else "/")
    if kind in {"retained", "setting"}:
        is_name = is_id(name) if kind == "setting" else bool(name) and is_publishable(name)
        is_valid = is_name and not (mark and {"", "+", "#"} & set(field.split(".")))
    else:
        name, field = read_name(name), normal_text(field)
        element = field.removeprefix(_HAS) if field.startswith(_HAS) else ""
        is_valid = bool(name) and (field == "size" or bool(element))
        if kind == "alive":
            levels, expected = element.split("/"), {"devices": 1, "agents": 2}.get(name)
            is_member = len(levels) == expected and is_id(levels[0]) and all(map(read_name, levels))
            is_valid = is_member or (field == "size" and expected is not None)
    return (name, field) if is_valid else None


def _split_record_path(rest: str) -> tuple[str, str] | None:
    table, _, rest = rest.partition("/")
    key, mark, field = rest.partition("/")
    table, key = read_name(table), key if key == "+" else read_name(key)
    is_valid = table and key and not (mark and {"", "+", "#"} & set(field.split(".")))
    return (f"{table}/{key}", field) if is_valid else None


def join_path(kind: str, name: str, field: str) -> str:
    """Return the text of a path."""
    mark = "#" if kind == "retained" else "/"
    return f"{kind}/{name}{mark if field else ''}{field}"


def fleet_value(world: Snapshot, kind: str, name: str, field: str, now_ns: int) -> tuple[Any, str]:
    """Return a value, or None if there is none, and the field that is still to be looked up in it."""
    if kind == "setting":
        return world.settings.get(name), field
    if kind == "retained":
        return world.retained.get(name), field
    elements: Collection[str]
    if kind == "set":
        elements = world.tasks.get(name, ())
    elif name == "devices":
        elements = (world.device, *world.alive(now_ns))
    else:
        elements = ["/".join(key) for key, state in world.agents(now_ns).items() if state == "up"]
    return len(elements) if field == "size" else field.removeprefix(_HAS) in elements, ""
