"""Passes the operations that clients publish, such as additions to a counter, to the device, and reports refusals.

An operation that has changed nothing is never a success. Its publish raises `InvalidOperation`, which an MQTT 5 client
gets as a reason code with a reason string. Other clients cannot be told that way, so each refusal is also published on
`REFUSED_TOPIC`.

No effect of an operation causes a sync by itself, so those at QoS 0 reach the disk with the store's periodic sync. An
operation that is acknowledged has all effects so far synced first, since it may rest on them: a repeated addition, for
example, changes nothing if one at QoS 0 had its id.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final, TypeAlias

import msgspec

from flockmq_broker.base.errors import InvalidOperation, Refused
from flockmq_broker.topics.device_topics import REFUSED_TOPIC

if TYPE_CHECKING:
    from asyncio import Future
    from collections.abc import Callable

    from flockmq_broker.node.problems import NodeProblems

ApplyOperation: TypeAlias = "Callable[[str, bytes, bool, str], Future[None] | None]"
"""A function that executes an operation, given its topic, its payload, whether it will be acknowledged, and its
sender. That is `client` and a client id, WILL_SENDER, or empty for this process. It returns a future if
the acknowledgement must wait for later turns."""

ECHOED_MAX: Final = 1_024
"""The maximum length of the topic and of the payload that a refusal quotes. Typical operations fit in full."""


class Operations:
    """Executes the operations that clients publish on one node, has their effects synced, and reports refusals.

    `publish` sends a payload on a local topic. `request_sync` makes this turn's acknowledgements wait for a sync.
    """

    def __init__(
        self,
        publish: Callable[[str, bytes], None],
        problems: NodeProblems,
        request_sync: Callable[[], None],
    ) -> None:
        self._publish = publish
        self._problems = problems
        self.agent: ApplyOperation = self._refuse_without_agent
        """Executes each operation that an agent publishes, during that publish. The default refuses them all.

        What it publishes is stored before the operation is acknowledged. If it raises `Refused` or `InvalidOperation`,
        so does the publish. If it returns a future, the acknowledgement waits for that, too."""
        self.on_agent_end: Callable[[str], None] = lambda _: None
        """Called with the topic of an agent's heartbeats when the connection that has carried them ends.

        A client that connects for a single heartbeat, such as `mosquitto_pub`, causes no call."""
        self.on_agent_subscriptions: Callable[[str, list[str]], None] = lambda _, __: None
        """Called with the topic of an agent's heartbeats, and the topic filters of the connection that carries them.

        Each heartbeat and each change of the subscriptions causes a call. The filters lack `$share/` and `$past/`.
        The topic is empty at the end of a connection without heartbeats, which may be an agent's second one."""
        self.on_client_event: Callable[[str, bytes, str], None] = lambda _, __, ___: None
        """Called with the topic, payload and sender of an obstacle's event that a client has published itself."""
        self.on_client_end: Callable[[str, bool], None] = lambda _, __: None
        """Called with a sender when its connection ends, before another one can use the same client id.

        The flag says that it has sent no DISCONNECT, and no heartbeats by which the device could judge it instead."""
        self.on_value: Callable[[str, bytes, str, Callable[[int], int]], int] = _publish_value
        """Decides about a value that a client retains at QoS 0, since an agent may be resending it.

        It gets the topic, the payload, the sender, and a function that publishes the value with an earlier time in
        milliseconds, or with 0 for now. It returns that function's result, or 0 if it has not called it."""
        self.on_drop: Callable[[str], None] = lambda _: None
        """Called with the sender of an operation or a retained value at QoS 0 for which the node was too busy."""
        self.unfinished: Future[None] | None = None
        """The most recent operation, if it did not finish during its publish; otherwise None."""
        self._request_sync = request_sync
        self._has_unsynced = False

    def note_unsynced(self) -> None:
        """Record that an operation has made a change that is not yet synced to the disk."""
        self._has_unsynced = True

    def secure(self) -> None:
        """Make this turn's acknowledgements wait until the effects of all operations are synced."""
        if self._has_unsynced:
            self._has_unsynced = False
            self._request_sync()

    def apply(self, topic: str, payload: bytes, sender: str, *, is_awaited: bool) -> None:
        """Execute an operation. `is_awaited` says that its publisher waits for an acknowledgement.

        Raises:
            InvalidOperation: The operation has changed nothing. That has been reported.
            Refused: The mesh is full; try again later.
        """
        self.unfinished = None
        try:
            self.unfinished = self.agent(topic, payload, is_awaited, sender)
        except InvalidOperation as rejection:
            self.report(topic, payload, rejection)
            raise
        if is_awaited:
            self.secure()
            if self.unfinished is not None:  # this callback precedes that of the acknowledgement
                self.unfinished.add_done_callback(lambda _: self.secure())

    def report(self, topic: str, payload: bytes, rejection: InvalidOperation) -> None:
        """Publish that an operation was refused."""
        refusal = {
            "topic": topic[:ECHOED_MAX],
            "payload": payload[:ECHOED_MAX].decode(errors="replace"),
            "reason": rejection.reason,
            "remedy": rejection.remedy,
        }
        with suppress(Refused):  # raising it would make the client repeat the operation
            self._publish(REFUSED_TOPIC, msgspec.json.encode(refusal))

    def _refuse_without_agent(self, topic: str, *_: object) -> None:
        rejection = InvalidOperation(
            f"{topic:.100} has no effect, since this node has no agent",
            "send it to a device of `flockmq run`",
        )
        self._problems.report(str(rejection))
        raise rejection


def _publish_value(
    _topic: str, _payload: bytes, _sender: str, publish: Callable[[int], int]
) -> int:
    return publish(0)
