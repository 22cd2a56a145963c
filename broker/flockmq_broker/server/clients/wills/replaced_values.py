"""Publishes retained values again that wills have replaced, although the wills' clients are connected here.

Neighbours publish the wills of a device that they take for lost. If it was merely cut off, its part of the network has
the client's last retained value, and the other part the will. The will is newer, so the device publishes that value
again.

Decides: whether the client is there. Its connection may be half open, if its machine was lost as well. So the value
waits for a sign of life that is newer than the will. If none comes, the connection ends, and the will stays.

Assumes: a client's program publishes nothing else on the topic while its value waits, which takes milliseconds. On
failure: while the node is full, it is asked again.
"""

import asyncio
import time
from collections.abc import Callable
from typing import Final, NamedTuple

from flockmq_broker.base.errors import NotBelieved, Refused, TooLong
from flockmq_broker.base.logs import get_logger
from flockmq_broker.mesh.events import Replaced
from flockmq_broker.mesh.limits import MS
from flockmq_broker.mesh.wire.expiry import expiry_ms, reduce_expiry
from flockmq_broker.server.clients.sessions.output import Output
from flockmq_broker.server.ingress import Ingress

logger = get_logger(__name__)

_FIRST_LOOK_S: Final = 0.1
"""A client on the same network answers a probe in milliseconds."""
_LOOK_S: Final = 1.0
"""Between later looks, each with a probe, and between attempts while the node is full. Guess."""


class _Waiting(NamedTuple):
    """A value that waits until its client is known to be there."""

    event: Replaced
    outputs: list[Output | None]
    """The connections of the clients that left the will; None for the program that this broker is a part of."""
    since_s: float


class ReplacedValues:
    """The values of one broker's clients that wills have replaced.

    Args:
        ingress: The node.
        is_held: Returns whether the client of a connection is still connected.
    """

    def __init__(self, ingress: Ingress, is_held: Callable[[Output | None], bool]) -> None:
        self._ingress = ingress
        self._is_held = is_held
        self._waiting: dict[str, _Waiting] = {}
        """By topic. Only topics of held wills are reported, so there are no more than those."""

    def close(self) -> None:
        """Publish nothing any more."""
        self._waiting.clear()

    def on_replaced(self, event: Replaced, outputs: list[Output | None]) -> None:
        """Publish a value again once a client with one of these connections is known to be there."""
        former = event.former
        if event.payload == (b"" if former is None else former.payload):
            return
        is_waiting = event.topic in self._waiting
        self._waiting[event.topic] = _Waiting(event, outputs, asyncio.get_running_loop().time())
        if not is_waiting:
            self._look(event.topic, _FIRST_LOOK_S)

    def _look(self, topic: str, next_s: float = _LOOK_S) -> None:
        """Publish the value of a topic if its client has shown that it is there, or look again."""
        waiting = self._waiting.get(topic)
        if waiting is None:
            return
        event, outputs, since_s = waiting
        connected = [output for output in outputs if self._is_held(output)]
        if not connected or not self._has_will(event):
            del self._waiting[topic]
        elif any(output is None or output.is_heard_since(since_s) for output in connected):
            self._publish(event)
        else:
            asyncio.get_running_loop().call_later(next_s, self._look, topic)

    def _has_will(self, event: Replaced) -> bool:
        """Return whether the will is still the topic's value."""
        present = [payload for _, payload, _ in self._ingress.retained_matching(event.topic)]
        return event.payload in present or not (event.payload or present)

    def _publish(self, event: Replaced) -> None:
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
        except (TooLong, NotBelieved) as error:
            logger.warning(
                "%s still has a will, although its client is here: %s", event.topic, error
            )
        except Refused:
            asyncio.get_running_loop().call_later(_LOOK_S, self._look, event.topic)
            return
        del self._waiting[event.topic]
