"""Keeps a world's tables equal to the records that its node retains on `flock/v1/{site}/table/{name}/{key}`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from flockmq_agent.contract.typed_names import normal_text
from flockmq_agent.world.views.retained_values import decode_value
from flockmq_broker.api.node import RecordsEnded, is_record_topic

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_agent.world.reducer import World
    from flockmq_broker.api.node import BrokerNode, Event


class RecordFeed:
    """Follows the records of one site. `on_ended` is called with the topic of each that ends without a message."""

    def __init__(
        self, node: BrokerNode, world: World, on_ended: Callable[[str], None] = lambda _: None
    ) -> None:
        self._node, self._tables, self._on_ended = node, world.tables, on_ended
        self.prefix = f"flock/v1/{world.site}/table/"
        node.watch_events(self._on_event)

    def follow(self, topic: str) -> bool:
        """Show the record that is retained on a topic, and return whether it has changed.

        Call this for each message. The retained map decides, since it may have a newer value than the message.
        """
        if not (topic.startswith(self.prefix) and is_record_topic(topic)):
            return False
        table, _, key = topic.removeprefix(self.prefix).partition("/")
        entry = self._node.ingress.retained_entry(topic)
        return self._tables.set(table, key, entry if entry and entry.payload else None)

    def of_table(self, table: str) -> dict[str, Any]:
        """Return the decoded records of a table, in the order of their keys."""
        records = self._tables.records(normal_text(table))
        return {key: decode_value(records[key].payload) for key in sorted(records)}

    def _on_event(self, event: Event) -> None:
        if isinstance(event, RecordsEnded):
            for topic in event.topics:
                if self.follow(topic) and not self._node.retained_value(topic):
                    self._on_ended(topic)
