"""Tells from one connection's packets whether its end means that an agent has ended. This module does no I/O.

DISCONNECT alone does not tell, since libraries such as aiomqtt also send it while an exception ends their program. A
client such as `mosquitto_pub`, which connects anew for each heartbeat, is recognised by all that it does: it sends one
heartbeat, subscribes to nothing, and disconnects properly.
"""

from typing import Final

HEARTBEAT_SUFFIX: Final = "/heartbeat"
_PREFIX: Final = "local/flockmq/agent/"
_TOPICS_MAX: Final = 32
"""How many agents are followed on one connection: as many as a device watches."""


class AgentHeartbeats:
    """The heartbeats of agents that one connection has carried."""

    def __init__(self) -> None:
        self._is_repeated: dict[str, bool] = {}

    @property
    def topics(self) -> list[str]:
        """The heartbeat topic of each agent."""
        return list(self._is_repeated)

    def note(self, topic: str) -> bool:
        """Note an accepted message whose topic ends with HEARTBEAT_SUFFIX. Return whether it is an agent's."""
        if topic in self._is_repeated:
            self._is_repeated[topic] = True
        elif topic.startswith(_PREFIX) and len(self._is_repeated) < _TOPICS_MAX:
            self._is_repeated[topic] = False
        return topic in self._is_repeated

    def ended(self, *, has_subscribed: bool, has_disconnected: bool) -> list[str]:
        """Return the heartbeat topic of each agent that ends with the connection."""
        was_meant_to_stay = has_subscribed or not has_disconnected
        return [
            topic
            for topic, is_repeated in self._is_repeated.items()
            if is_repeated or was_meant_to_stay
        ]
