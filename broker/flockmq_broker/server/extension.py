"""The interface through which a node runs a feature that it does not know by name.

An extension is passed what it needs when it is constructed (`node/node.py`), and overrides only the methods that it
needs. The node calls its extensions in the order in which they were attached.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar

if TYPE_CHECKING:
    from flockmq_broker.mesh.events import Gap, Loss


class Extension:
    """A feature that starts and stops with its node, such as a bridge or session migration."""

    TASK: ClassVar[str] = "extension"
    """The name under which a failure of `run` is reported."""

    def start(self) -> None:
        """Resume from the stored state. No client or neighbour is connected yet."""

    async def run(self) -> None:
        """Work until cancelled, which happens when the node schedules no further turn. The listeners are open."""

    async def stop(self) -> None:
        """Hand over to other devices. The links are still up, and what is published now is sent and stored."""

    async def wait_closed(self) -> None:
        """Return when the extension's own tasks have ended. The store is closed afterwards."""

    def on_link(self, peer: str, up: bool) -> None:  # noqa: FBT001 - a callback of `Links.watch`
        """Note that the link to a neighbour came up or went down."""

    def on_gap(self, gap: Gap) -> None:
        """Note that a stream has moved past messages that are missing."""

    def on_loss(self, loss: Loss) -> None:
        """Note that the mesh has given up on missing messages."""

    def on_reconciled(self, topic: str, clock: int) -> None:
        """Note a retained value that has arrived by reconciliation. It is delivered next."""
