"""`flockmq release`: releases one robot. Any device passes the request on (`features/hall/release/part.py`)."""

from __future__ import annotations

import asyncio
import os
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq.cli.connection.connect import connect
from flockmq.cli.connection.os_user import os_user_name
from flockmq.cli.output.progress import waiting
from flockmq.cli.output.text import print_line, printable
from flockmq_agent.contract.errors import ConfigError, NoDevice, NotAcceptedError
from flockmq_agent.contract.local_topics import RELEASED_TOPIC
from flockmq_agent.contract.payloads.release import ReleaseAnswer
from flockmq_agent.contract.pending_change import PendingChange
from flockmq_broker.api.mqtt import FAILURE
from flockmq_broker.api.runtime import cancel_and_wait, time_limit
from flockmq_broker.api.topics import RELEASE_TOPIC, as_id, is_id

if TYPE_CHECKING:
    from flockmq.cli.connection.connect import Target
    from flockmq.cli.connection.device_client import DeviceClient

WAIT_S: Final = 10.0
"""Timeout for the answer: the device's call to the robot, with a margin for a busy CPU."""


async def release_robot(target: Target, robot: str, *, is_everywhere: bool = False) -> None:
    """Release a robot, and say so once it has answered.

    Raises:
        ConfigError: The name is malformed.
        NoDevice: There is no answer, or the device has nothing to release.
        NotAcceptedError: This client is no operator.
    """
    if not is_id(robot):
        raise ConfigError(
            f"{robot!r} is not a valid device id; use 1 to 32 characters of a-z, 0-9 and -"
        )
    # The robot records the client id of whoever has no login.
    client_id = f"{as_id(os_user_name(), 32) or 'somebody'}-{os.getpid()}"
    answer = None
    with PendingChange(f"the release of {robot}", "check with `flockmq status`") as change:
        async with connect(target, client_id=client_id) as client:
            await client.subscribe(RELEASED_TOPIC)
            change.is_sent = True
            with suppress(TimeoutError), waiting(f"waiting for {robot}"):
                async with time_limit(WAIT_S):
                    answer = await _ask(client, robot, "all" if is_everywhere else "now")
    if answer is None:
        raise change.unknown(
            f"the broker on {target} does not answer; choose a flockmq device with --host and --port"
        )
    if answer.problem:
        raise NoDevice(printable(answer.problem))
    print_line(printable(answer.text))
    if answer.kept:
        print_line(printable(answer.kept_text))


async def _ask(client: DeviceClient, robot: str, word: str) -> ReleaseAnswer:
    """Send the request. Its acknowledgement only matters as a refusal, since a device with a full disk sends none."""
    topic = f"{RELEASE_TOPIC}/{robot}"
    sent = asyncio.create_task(client.send(topic, word.encode(), 1, retained=False))
    answer = asyncio.create_task(_answer_of(client, robot))
    try:
        await asyncio.wait((sent, answer), return_when=asyncio.FIRST_COMPLETED)
        if not answer.done() and sent.result() >= FAILURE:
            raise NotAcceptedError(
                f"only an operator may release {robot}; use an operator's --user or --identity, "
                f"or run `flockmq pub {RELEASE_TOPIC} {word}` on the robot itself"
            )
        return await answer
    finally:
        await cancel_and_wait(sent, answer)


async def _answer_of(client: DeviceClient, robot: str) -> ReleaseAnswer:
    while True:
        message = await anext(client.messages)
        with suppress(ValueError):  # another broker lets any client write this topic
            answer = msgspec.json.decode(message.payload, type=ReleaseAnswer)
            if answer.device == robot and not message.retained:
                return answer
