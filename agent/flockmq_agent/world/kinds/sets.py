"""Sets: observed-remove sets of texts, of which each device retains a replica on `task/{device}/{id}`.

    set/tasks/size         the number of elements; 0 for a set that nobody has written
    set/tasks/has.dig      whether the set has the element `dig`

A replica adds under the name `device:number`, so a device that lost its disk never reuses a dot.
"""

import re
from collections.abc import Collection, Iterable
from typing import Any, Final

from flockmq_agent.contract.limits import ELEMENT_CHARACTERS_MAX, REPLICAS_MAX
from flockmq_agent.contract.messages import TaskSet
from flockmq_agent.contract.operations import Form, read_typed
from flockmq_agent.contract.typed_names import id_for, normal_text, read_name, unless_id
from flockmq_agent.world.crdt.maps import JoinMap
from flockmq_agent.world.crdt.orset import OrSet
from flockmq_agent.world.kinds.base import Merge, Paths, SharedKind
from flockmq_agent.world.views.view import View

HAS: Final = "has."


class Sets(Merge):
    """The sets of one world."""

    def __init__(self, view: View[str, frozenset[str]]) -> None:
        super().__init__(view)
        self.replicas: JoinMap[OrSet] = JoinMap()
        """Each device's replica of each set, by set id and device."""
        self.displaced: dict[str, OrSet] = {}
        """By set id: the merged older replicas that a device's newer message claimed to include, but did not. The
        device that restores them deletes the entry (`operations/sets.py`)."""

    def joined(self, name: str) -> OrSet:
        """Return a set, joined over all devices; writers add to it and remove from it."""
        joined = self.replicas.get(set_id := id_for(name)) or OrSet()
        return prune_context(joined, self.replicas.replicas(set_id))

    def put(self, key: tuple[str, ...], message: TaskSet | None, _clock: int) -> None:
        """Replace a device's replica, or remove it."""
        device, set_id = key
        before = self.replicas.replica(set_id, device)
        self.replicas.put(set_id, device, None if message is None else task_set_of(message))
        joined = self.replicas.get(set_id)
        # Release 0.9.0 has stored the elements as they were typed.
        self.show(set_id, joined and frozenset(map(normal_text, joined.elements)), message)
        if joined is None:
            self.displaced.pop(set_id, None)
        elif before is not None and message is not None and message.extends:
            self._note_displaced(device, set_id, before)

    def put_older(self, key: tuple[str, ...], message: TaskSet, _clock: int, newest: Any) -> None:
        """Check that a device's newest replica includes an older one, if it claims to extend it."""
        if newest is not None and newest.extends:
            self._note_displaced(key[0], key[1], task_set_of(message))

    def _note_displaced(self, device: str, set_id: str, older: OrSet) -> None:
        newest = self.replicas.replica(set_id, device)
        if newest is not None and not newest.covers(older):
            self.displaced[set_id] = older.join(self.displaced.get(set_id, older))


def task_set_of(message: TaskSet) -> OrSet:
    """Return the set that a device published."""
    return OrSet(
        {element: frozenset(dots) for element, dots in message.elements.items()}, message.context
    )


def to_task_set(replica: OrSet, name: str = "") -> TaskSet:
    """Encode a set's replica as a message, marked as including all earlier replicas of its device."""
    elements = {element: tuple(sorted(dots)) for element, dots in replica.elements.items()}
    return TaskSet(elements, dict(replica.context), extends=True, typed_name=unless_id(name))


def prune_context(tasks: OrSet, published: Iterable[OrSet]) -> OrSet:
    """Return the set with its context pruned so that one more replica fits into its message.

    Replica names are dropped only if there are too many, earliest incarnations first. A device's latest replica stays,
    as it may still be in use. So does any replica whose dots appear in a published set, or removed tasks would
    reappear.

    Args:
        tasks: The join of all devices' sets.
        published: The sets that the devices have published.
    """
    excess = len(tasks.context) + 1 - REPLICAS_MAX
    if excess <= 0:
        return tasks
    oldest_first = sorted(tasks.context, key=lambda name: int(name.partition(":")[2]))
    latest = {name.partition(":")[0]: name for name in oldest_first}
    needed = {
        name for replica in published for dots in replica.elements.values() for name, _ in dots
    }
    needed.update(latest.values())
    dropped = frozenset([name for name in oldest_first if name not in needed][:excess])
    context = {name: seen for name, seen in tasks.context.items() if name not in dropped}
    return OrSet(tasks.elements, context)


def _read_element(text: str) -> str:
    """Return the element in a payload: plain text, or a JSON string, in which any text can be written."""
    element = normal_text(read_typed(text, str) if text.startswith(('"', "{", "[")) else text)
    if not 0 < len(element) <= ELEMENT_CHARACTERS_MAX:
        raise ValueError(f"an element must have 1 to {ELEMENT_CHARACTERS_MAX} characters")
    if re.search(r"[\x00-\x1f\x7f]", element):
        raise ValueError("an element must be one line, without control characters")
    return element


def split_path(rest: str) -> tuple[str, str] | None:
    """Return the name and the field of `NAME/size` or `NAME/has.ELEMENT`; None for any other text."""
    name, _, field = rest.partition("/")
    name, field = read_name(name), normal_text(field)
    is_field = field == "size" or (field.startswith(HAS) and field != HAS)
    return (name, field) if name and is_field else None


def field_of(elements: Collection[str], field: str) -> int | bool:
    """Return the value of `size` or `has.ELEMENT`."""
    return len(elements) if field == "size" else field.removeprefix(HAS) in elements


_PATHS: Final = Paths(
    "set", "set/NAME/size or set/NAME/has.ELEMENT", split_path,
    lambda world, name, field, _: field_of(world.sets.get(name, ()), field),
)  # fmt: skip
_ELEMENT: Final = Form(_read_element, "one element as text, such as dig")
KIND: Final = SharedKind(
    "set",
    {"add": _ELEMENT, "remove": _ELEMENT._replace(undoes=True)},
    field="sets",
    classes=("task",),
    merge=Sets,
    empty=frozenset(),
    paths=_PATHS,
    report=lambda sets: {name: sorted(elements) for name, elements in sets.items()},
)
