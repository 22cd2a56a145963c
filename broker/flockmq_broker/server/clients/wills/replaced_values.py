"""Republishes retained values that were overwritten by the wills of clients that are still connected here.

Neighbours publish the wills of a device that they consider lost. If the device was only cut off, its side of the
partition has the client's last retained value, and the other side has the will. The will is newer and wins, so the
device republishes the client's value.

Decides: whether the client is alive. Its connection may be half open if its machine was lost as well. So the value
waits for a sign of life that is newer than the will. If none comes, the connection ends, and the will stays.

Assumes: the client publishes nothing else on the topic while its value waits, which takes milliseconds. On failure: the
publish is retried while the node is full.
"""

import asyncio
import time
from collections.abc import Callable
from typing import Final, NamedTuple

from flockmq_broker.base.errors import PublishForbidden, Refused, TooLong
from flockmq_broker.base.logs import get_logger
from flockmq_broker.mesh.events import ValueReplaced
from flockmq_broker.mesh.limits import MS
from flockmq_broker.mesh.wire.expiry import expiry_ms, reduce_expiry
from flockmq_broker.server.clients.sessions.output import SessionOutput
from flockmq_broker.server.ingress import Ingress

logger = get_logger(__name__)

_FIRST_CHECK_S: Final = 0.1
"""Delay until the first recheck. A client on the same network answers a probe in milliseconds."""
_CHECK_S: Final = 1.0
"""Interval of later checks, each with a probe, and of retries while the node is full. The value is an estimate."""


class _PendingValue(NamedTuple):
    """A value that waits until its client has proved to be alive."""

    event: ValueReplaced
    outputs: list[SessionOutput | None]
    """The connections of the clients that registered the will; None for the program that embeds this broker."""
    since_s: float


class ReplacedValues:
    """The retained values of one broker's clients that wait to be restored.

    Args:
        ingress: The node.
        is_connected: Returns whether the client of a connection is still connected.
    """

    def __init__(
        self, ingress: Ingress, is_connected: Callable[[SessionOutput | None], bool]
    ) -> None:
        self._ingress = ingress
        self._is_connected = is_connected
        self._waiting: dict[str, _PendingValue] = {}
        """The waiting values by topic. Only topics of registered wills are reported, which bounds this table."""

    def close(self) -> None:
        """Discard all waiting values."""
        self._waiting.clear()

    def on_replaced(self, event: ValueReplaced, outputs: list[SessionOutput | None]) -> None:
        """Republish the overwritten value once a client on one of these connections has proved to be alive."""
        former = event.former
        if event.payload == (b"" if former is None else former.payload):
            return
        is_waiting = event.topic in self._waiting
        self._waiting[event.topic] = _PendingValue(
            event, outputs, asyncio.get_running_loop().time()
        )
        if not is_waiting:
            self._check(event.topic, _FIRST_CHECK_S)

    def _check(self, topic: str, next_s: float = _CHECK_S) -> None:
        """Republish a topic's value if its client has shown a sign of life, or schedule another check."""
        waiting = self._waiting.get(topic)
        if waiting is None:
            return
        event, outputs, since_s = waiting
        connected = [output for output in outputs if self._is_connected(output)]
        if not connected or not self._has_will(event):
            del self._waiting[topic]
        elif any(output is None or output.is_seen_since(since_s) for output in connected):
            self._publish(event)
        else:
            asyncio.get_running_loop().call_later(next_s, self._check, topic)

    def _has_will(self, event: ValueReplaced) -> bool:
        """Return whether the will is still the topic's value."""
        present = [payload for _, payload, _ in self._ingress.retained_matching(event.topic)]
        return event.payload in present or not (event.payload or present)

    def _publish(self, event: ValueReplaced) -> None:
        former, payload, qos, properties = event.former, b"", 1, b""
        if former is not None:
            payload, qos, properties = former.payload, former.qos, former.properties
        if event.expires_ns is not None:
            left_ms = (event.expires_ns - time.monotonic_ns()) // MS
            properties = reduce_expiry(properties, expiry_ms(properties) - left_ms)
            if left_ms <= 0:
                payload, properties = b"", b""
        try:
            self._ingress.client_publish(
                event.topic, payload, qos, retained=True, properties=properties
            )
        except (TooLong, PublishForbidden) as error:
            logger.warning(
                "%s still retains a will message, although its client is connected here: %s",
                event.topic,
                error,
            )
        except Refused:
            asyncio.get_running_loop().call_later(_CHECK_S, self._check, event.topic)
            return
        del self._waiting[event.topic]
