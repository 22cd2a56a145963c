"""`SharedKind`: what the reducer, the paths, the operations and the merged values ask of a kind of shared state.

A kind does no I/O, since programs and mirrors of other sites merge it without a device. The part that publishes a
device's own replica is in `operations/`, under the same file name. CONTRIBUTING.md says how to add a kind.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from flockmq_agent.contract.operations import Form
from flockmq_agent.contract.typed_names import name_behind
from flockmq_agent.world.snapshot import Snapshot
from flockmq_agent.world.views.view import View


class Merge(ABC):
    """Merges all devices' replicas of one kind of shared state. A `key` is the topic's levels after its class."""

    def __init__(self, view: View[str, Any]) -> None:
        self._view = view
        self._names: dict[str, str] = {}

    @abstractmethod
    def put(self, key: tuple[str, ...], message: Any, clock: int, /) -> None:
        """Apply the newest message on a topic; None for a deletion, or with `clock` 0 for an eviction."""

    def put_older(self, key: tuple[str, ...], message: Any, clock: int, newest: Any, /) -> None:  # noqa: B027 - a kind need not override it
        """Take note of a message that has arrived after a newer one, as those of a replaced disk may."""

    def name_of(self, topic_id: str) -> str:
        """Return the name that a user typed, given its id in topics (`contract/typed_names.py`)."""
        return self._names.get(topic_id, topic_id)

    def show(self, topic_id: str, value: object, message: object = None) -> None:
        """Set a merged value in the snapshots, or remove it for None. `message` may supply its user-given name."""
        typed_name = getattr(message, "typed_name", "")
        if topic_id not in self._names and (name := name_behind(topic_id, typed_name)) != topic_id:
            self._view.set(topic_id, None)
            self._names[topic_id] = name
        self._view.set(self.name_of(topic_id), value)
        if value is None:
            self._names.pop(topic_id, None)


class Paths(NamedTuple):
    """The parser and the lookup for the value paths with one prefix, such as `set/`, which no one message carries."""

    level: str
    forms: str
    """The valid forms of the paths, as text that follows the word "write" in an error message."""
    split: Callable[[str], tuple[str, str] | None]
    """Parses a path after its first level into a name and a field; returns None if the path is invalid."""
    find: Callable[[Snapshot, str, str, int], Any]
    """Returns the value for a name and a field at a monotonic time; None if there is none."""


class SharedKind(NamedTuple):
    """A kind of shared state. If it has a `merge`, each merged value is retained on `local/flockmq/{name}/NAME`."""

    name: str
    """The kind's name in the topics of its operations, such as `count` in `local/flockmq/count/NAME/add`."""
    operations: Mapping[str, Form]
    """The kind's operations, by verb."""
    field: str = ""
    """The field of `Snapshot` that has an entry for each name that was written."""
    classes: tuple[str, ...] = ()
    """The topic classes that carry the kind's replicas. If the kind has a `merge`, the first class must name the kind's
    `field` in the table `CLASSES`."""
    merge: type[Merge] | None = None
    empty: object = None
    """The merged value of a name that nobody has written."""
    unlisted: tuple[str, ...] = ()
    """The names whose merged values are not published."""
    paths: Paths | None = None
    report: Callable[[Mapping[str, Any]], dict[str, Any]] = dict
    """Converts the entries of `field` to JSON values, for the world's report and `flockmq status --world`."""
