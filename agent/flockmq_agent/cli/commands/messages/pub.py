"""`flockmq pub`: publishes a message, or each line of standard input as one.

A message that a device would acknowledge and drop, because it is too long, is refused here: release 0.1.0 gives no
reason.
"""

from __future__ import annotations

import asyncio
import os
import sys
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_agent.cli.commands.messages.message_line import encoded
from flockmq_agent.cli.connection.connect import connect
from flockmq_agent.contract.errors import ConfigError, NotAccepted
from flockmq_broker.mqtt.limits import MESSAGE_BYTES_MAX
from flockmq_broker.mqtt.packets import UnfitPublish, decode_topic
from flockmq_broker.mqtt.reason_texts import FAILURE, reason_text
from flockmq_broker.topics.topic_names import TopicError, check_topic_name

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path

    from flockmq_agent.cli.commands.messages.message_line import MessageProperties
    from flockmq_agent.cli.connection.connect import Target

__all__ = ["Repetition", "check_payload", "check_topic", "content_of", "pub"]

READ_BYTES: Final = 64 * 1024


class Repetition(NamedTuple):
    """How often to publish a message."""

    times: int
    delay_s: float = 0.0
    """Time between two of them."""


ONCE: Final = Repetition(1)


def check_topic(topic: str, *, deletes: bool = False) -> None:
    """Raise `ConfigError` unless devices accept messages on this topic. `deletes`: it is to lose its retained value."""
    try:
        check_topic_name(topic, deletes=deletes)
        decode_topic(topic.encode())
    except (TopicError, UnfitPublish) as error:
        raise ConfigError(f"TOPIC {topic[:80]!r}: {error}") from None


def check_payload(payload: bytes, source: str) -> bytes:
    """Return the payload, or raise `ConfigError` if devices accept no message of this length."""
    if len(payload) > MESSAGE_BYTES_MAX:
        raise ConfigError(
            f"{source} is too long for a message; devices accept {MESSAGE_BYTES_MAX:,} bytes"
        )
    return payload


def content_of(file: Path | None) -> bytes:
    """Return the content of a file as a message; of standard input without one.

    Raises:
        ConfigError: It cannot be read, or is too long.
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
    """Publish a message; None: each line of standard input, until its end.

    Raises:
        ConfigError: A message is too long.
        NoDevice: No broker answers, or the connection breaks before the broker has acknowledged everything.
        NotAccepted: The broker refuses a message, or does not support its properties.
    """
    mqtt5_for = "" if properties is None else "a message with properties"
    sent = encoded(properties)
    async with connect(target, mqtt5_for=mqtt5_for, client_id=client_id) as client:
        number = 0
        async for each in _lines() if payload is None else _repeated(payload, repetition):
            number += 1
            code = await client.send(topic, each, qos, retained=retained, properties=sent)
            if code >= FAILURE:
                which = f"line {number}" if payload is None else "the message"
                raise NotAccepted(
                    f"the broker on {target} refuses {which} on {topic}: {reason_text(code)}"
                )


async def _repeated(payload: bytes, repetition: Repetition) -> AsyncIterator[bytes]:
    yield check_payload(payload, "MESSAGE")
    for _ in range(repetition.times - 1):
        await asyncio.sleep(repetition.delay_s)
        yield payload


async def _lines() -> AsyncIterator[bytes]:
    """Yield the lines of standard input without their ends.

    Not read by a thread, which would keep the program from ending while it waits for input.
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
    except PermissionError:  # a regular file, which can always be read
        return
    try:
        await ready.wait()
    finally:
        loop.remove_reader(number)
