"""`flockmq sub` and `flockmq watch`: print messages as they arrive (`printer.py`).

Messages of a persistent session are acknowledged only after they are printed, so a killed program loses none: the next
run with the same client id receives them again.
"""

from __future__ import annotations

import sys
from contextlib import AsyncExitStack, suppress
from typing import TYPE_CHECKING, NamedTuple

from flockmq.cli.commands.sub.printer import OutputForm, printer
from flockmq.cli.connection.connect import connect, listen
from flockmq.cli.connection.session import CLEAN_SESSION, CommandSession
from flockmq.cli.output.pipe import until_output_closes
from flockmq_agent.contract.errors import NotAcceptedError
from flockmq_agent.contract.pending_change import PendingChange
from flockmq_broker.api.mqtt import FAILURE, reason_text
from flockmq_broker.api.runtime import time_limit
from flockmq_broker.api.topics import topic_matcher

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    import aiomqtt

    from flockmq.cli.connection.connect import Target
    from flockmq.cli.connection.device_client import DeviceClient
    from flockmq.cli.connection.listening_client import ListeningClient


class MessageSelection(NamedTuple):
    """The messages that `flockmq sub` prints, and the conditions on which it stops."""

    topic_filters: Sequence[str]
    qos: int = 1
    messages_max: int | None = None
    """Number of messages after which to stop. None runs until cancelled; 0 only subscribes."""
    retained: bool | None = None
    """True prints only retained values, False only other messages, and None both."""
    seconds: float | None = None
    """Time after which to stop; None for no limit."""
    excluded: Sequence[str] = ()
    """Filters of topics whose messages are not printed."""
    unsubscribed: Sequence[str] = ()
    """Filters to remove from a persistent session."""
    as_published: bool = False
    """Whether live messages keep the retain flag with which they were published."""
    deletes: bool = False
    """Whether to delete the retained values that are printed."""

    def matcher(self) -> Callable[[aiomqtt.Message], bool]:
        """Return a function that decides whether a message is printed."""
        excluded = [topic_matcher(topic_filter) for topic_filter in self.excluded]

        def matches(message: aiomqtt.Message) -> bool:
            topic = str(message.topic)
            return self.retained in {None, message.retain} and not any(
                excludes(topic) for excludes in excluded
            )

        return matches


async def sub(
    target: Target,
    selection: MessageSelection,
    form: OutputForm,
    *,
    session: CommandSession = CLEAN_SESSION,
) -> bool:
    """Print messages as they arrive. Return False if the time limit expired before the message count was reached.

    Args:
        target: The device.
        selection: The messages to print, and when to stop.
        form: The output format.
        session: The session on the broker.

    Raises:
        NoDevice: No broker answers.
        NotAcceptedError: The broker refuses a filter, or does not support MQTT 5 where an option requires it.
    """
    mqtt5_for = "--retain-as-published" if selection.as_published else ""
    async with AsyncExitStack() as stack:
        change = stack.enter_context(
            PendingChange("the deletion of each value shown", "run the command again")
        )
        client = await stack.enter_async_context(
            listen(target, mqtt5=True, mqtt5_for=mqtt5_for, session=session)
        )
        deletes = None
        if selection.deletes:
            deletes = await stack.enter_async_context(connect(target))
        if selection.unsubscribed:
            await client.unsubscribe([*selection.unsubscribed])
        refused = selection.topic_filters and await client.subscribe_all(
            selection.topic_filters, selection.qos, as_published=selection.as_published
        )
        if refused:
            reason = f"; it says {client.suback_reason!r}" if client.suback_reason else ""
            raise NotAcceptedError(
                f"the broker on {target} refuses to subscribe to {refused}{reason}"
            )
        if client.suback_reason:
            sys.stderr.write(f"flockmq: the broker on {target} says {client.suback_reason!r}\n")
        change.is_sent = selection.deletes
        with suppress(TimeoutError):
            async with time_limit(selection.seconds), until_output_closes():
                await _print_messages(client, selection, printer(form), deletes)
            return True
    return selection.messages_max is None


async def _print_messages(
    client: ListeningClient,
    selection: MessageSelection,
    show: Callable[[aiomqtt.Message], None],
    deletes: DeviceClient | None,
) -> None:
    """Print messages until the count is reached. If `deletes` is a client, use it to delete their retained values."""
    left, matches = selection.messages_max, selection.matcher()
    if left == 0:
        return
    async for message in client.received():
        is_shown = matches(message)
        if is_shown:
            show(message)
            if deletes is not None and message.payload:
                await _delete(deletes, str(message.topic))
        client.acknowledge(message)
        if is_shown and left is not None:
            left -= 1
            if not left:
                return


async def _delete(client: DeviceClient, topic: str) -> None:
    """Delete the retained value of a topic."""
    code = await client.send(topic, b"", 1, retained=True)
    if code >= FAILURE:
        raise NotAcceptedError(
            f"the broker refuses to delete the value of {topic}: {reason_text(code)}; use --filter-out"
        )
