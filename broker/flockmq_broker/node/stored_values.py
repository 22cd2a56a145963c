"""Small values that the built-in agent stores on this device alone, atomically with the turn's publishes.

They are metadata of the delivery log.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.mesh.state_machine import Mesh
    from flockmq_broker.server.clients.routing.router import Router

_PREFIX: Final = "device "
"""The key prefix that separates the built-in agent's stored values from the delivery log's other metadata."""


class StoredValues:
    """A small persistent key-value store that is local to one node. Callers must limit the number of their keys.

    Args:
        mesh: The node's mesh.
        router: Has the delivery log and the journal of the sessions.
        values: The values that were stored with the delivery log.
        on_set: Called after each change, to arrange for a disk sync.
    """

    def __init__(
        self, mesh: Mesh, router: Router, values: dict[str, bytes], on_set: Callable[[], None]
    ) -> None:
        self._mesh, self._router, self._restored, self._on_set = mesh, router, values, on_set

    def restored(self, prefix: str) -> dict[str, bytes]:
        """Return the values loaded at the start whose names begin with `prefix`, keyed by name without that prefix."""
        start = _PREFIX + prefix
        return {
            name[len(start) :]: value
            for name, value in self._restored.items()
            if name.startswith(start)
        }

    def set_before_start(self, name: str, value: bytes) -> None:
        """Store a value with the node's first commit. Unlike `set`, this needs no running event loop."""
        self._router.log.entries.set_value(_PREFIX + name, value)

    def set(self, name: str, value: bytes | None) -> None:
        """Store a value, or delete it, before anything of this turn is sent to a neighbour or acknowledged."""
        self._router.log.entries.set_value(_PREFIX + name, value)
        self._on_set()
        self._mesh.store_before_sending()
        self._router.ingress.request_flush()
