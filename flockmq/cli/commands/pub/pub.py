"""`flockmq pub`: publishes a message, or each line of standard input as a message.

Oversized messages are refused here, before sending: a device would acknowledge and drop them.
"""

from __future__ import annotations

import asyncio
import os
import sys
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq.cli.connection.connect import connect
from flockmq.cli.output.message_line import encoded
from flockmq_agent.contract.errors import ConfigError, NotAcceptedError
from flockmq_agent.contract.pending_change import PendingChange
from flockmq_agent.contract.text.printable import one_line
from flockmq_broker.api.mqtt import (
    FAILURE,
    MESSAGE_BYTES_MAX,
    OversizedPublishError,
    decode_topic,
    reason_text,
)
from flockmq_broker.api.topics import TopicError, check_topic_name

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path

    from flockmq.cli.connection.connect import Target
    from flockmq.cli.output.message_line import MessageProperties

READ_BYTES: Final = 64 * 1024


class Repetition(NamedTuple):
    """How often to publish a message."""

    times: int
    delay_s: float = 0.0
    """Delay between repetitions."""


ONCE: Final = Repetition(1)


def check_topic(topic: str, *, deletes: bool = False) -> None:
    """Raise `ConfigError` unless devices accept messages on this topic.

    `deletes` is set if the message deletes the topic's retained value.
    """
    try:
        check_topic_name(topic, deletes=deletes)
        decode_topic(topic.encode())
    except (TopicError, OversizedPublishError) as error:
        raise ConfigError(f"TOPIC {topic[:80]!r}: {error}") from None


def check_payload(payload: bytes, source: str) -> bytes:
    """Return the payload, or raise `ConfigError` if it is too long for devices to accept."""
    if len(payload) > MESSAGE_BYTES_MAX:
        raise ConfigError(
            f"{source} is too long for a message; devices accept {MESSAGE_BYTES_MAX:,} bytes"
        )
    return payload


def content_of(file: Path | None) -> bytes:
    """Read a payload from a file, or from standard input if `file` is None.

    Raises:
        ConfigError: The input cannot be read, or is too long.
    """
    source_name = str(file or "standard input")
    try:
        with open(file or sys.stdin.fileno(), "rb", closefd=file is not None) as source:
            payload = source.read(MESSAGE_BYTES_MAX + 1)
    except OSError as error:
        raise ConfigError(f"{source_name} cannot be read: {error.strerror}") from None
    return check_payload(payload, source_name)


async def pub(
    target: Target,
    topic: str,
    payload: bytes | None,
    qos: int,
    *,
    retained: bool,
    properties: MessageProperties | None = None,
    repetition: Repetition = ONCE,
    client_id: str | None = None,
) -> None:
    """Publish a message, or each line of standard input if `payload` is None.

    Raises:
        ConfigError: A message is too long.
        NoDevice: No broker answers, or the connection breaks before the broker has acknowledged everything.
        NotAcceptedError: The broker refuses a message, or does not support its properties.
    """
    mqtt5_for = "" if properties is None else "a message with properties"
    sent = encoded(properties)
    with PendingChange("the message", "check with its receivers") as change:
        async with connect(target, mqtt5_for=mqtt5_for, client_id=client_id) as client:
            number = 0
            async for next_payload in (
                _lines() if payload is None else _repeated(payload, repetition)
            ):
                number += 1
                change.is_sent = True
                code = await client.send(
                    topic, next_payload, qos, retained=retained, properties=sent
                )
                if code >= FAILURE:
                    which = f"line {number}" if payload is None else "the message"
                    why = one_line(client.refusal) or reason_text(code)
                    raise NotAcceptedError(
                        f"the broker on {target} refuses {which} on {topic}: {why}"
                    )


async def _repeated(payload: bytes, repetition: Repetition) -> AsyncIterator[bytes]:
    yield check_payload(payload, "MESSAGE")
    for _ in range(repetition.times - 1):
        await asyncio.sleep(repetition.delay_s)
        yield payload


async def _lines() -> AsyncIterator[bytes]:
    """Yield the lines of standard input without their line ends.

    No reader thread is used: while blocked on input, it would keep the program from exiting.
    """
    number, rest, data = sys.stdin.fileno(), b"", b"-"
    while data:
        await _until_readable(number)
        data = os.read(number, READ_BYTES)
        *lines, rest = (rest + data).split(b"\n")
        for line in lines:
            yield check_payload(line.removesuffix(b"\r"), "a line of standard input")
        check_payload(rest, "a line of standard input")
    if rest:
        yield rest


async def _until_readable(number: int) -> None:
    loop, ready = asyncio.get_running_loop(), asyncio.Event()
    try:
        loop.add_reader(number, ready.set)
    except PermissionError:  # a regular file, which is always readable
        return
    try:
        await ready.wait()
    finally:
        loop.remove_reader(number)
