"""Publishes and stores what the built-in agent makes of an operation (`operations.py`)."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from flockmq_broker.mesh.state_machine import Mesh
    from flockmq_broker.node.publisher import Publisher
    from flockmq_broker.storage.store.commits import Commits


class Effects:
    """The messages that result from operations, and when they reach the disk."""

    def __init__(self, mesh: Mesh, publisher: Publisher, commits: Commits) -> None:
        self._mesh, self._publisher, self._commits = mesh, publisher, commits

    def publish(
        self,
        topic: str,
        payload: bytes,
        *,
        retained: bool,
        properties: bytes = b"",
        is_update: bool = False,
        may_shed: bool = False,
        written_ms: int = 0,
    ) -> int:
        """Publish a message that results from an operation at QoS 1, without forcing a disk sync. Return its clock.

        `is_update` marks an update of a known obstacle, which a large fleet sends along the tree instead of flooding.
        `may_shed` lets a device that is short of CPU time drop such an update, if the next one is ready too.
        `written_ms` stamps a small retained value with an earlier time, so that it loses against writes since then.

        Raises:
            Refused: The mesh has no room for clients; try again later.
        """
        return self._publisher.publish_effect(
            topic,
            payload,
            retained=retained,
            properties=properties,
            is_update=is_update,
            may_shed=may_shed,
            written_ms=written_ms,
        )

    def note_partial(self) -> None:
        """Store this turn like an acknowledged one, but without a sync, since its operation may end in a later turn."""
        self._commits.is_acknowledged_later = True

    async def stored(self) -> None:
        """Wait until the effects of all operations so far are stored. Raises `StoreFailed` if that fails."""
        self._publisher.operations.secure()
        await self._commits.committed()

    def sync_before_sending(self) -> None:
        """Make this turn survive a power cut before neighbours get its effects. The sync delays the turn's output."""
        self._mesh.store_before_sending()
        self._commits.sync_with_next_write()

    @property
    def are_written(self) -> bool:
        """Whether the effects of all finished turns would survive a kill. A power cut may still undo them."""
        commits = self._commits
        return commits.is_stored and not (commits.is_stalled or commits.unfinished_turn)

    @property
    def delays_clients(self) -> bool:
        """Whether acknowledgements are late, because the mesh is full or the disk is slow."""
        return self._commits.is_slow or not self._mesh.has_room_for_clients(reliable=True)
