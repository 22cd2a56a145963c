"""`flockmq fleet remove`: ends the membership of a device that will not return, and deletes its retained values.

`flockmq_agent/fleet/telemetry/removal.py` selects the topics.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq.cli.connection.connect import connect
from flockmq.cli.output.progress import waiting
from flockmq.cli.output.text import count_of, print_json, print_line
from flockmq_agent.contract.errors import ConfigError, NoDevice, NotAcceptedError
from flockmq_agent.contract.local_topics import REMOVE_TOPIC, REMOVED_TOPIC
from flockmq_agent.contract.pending_change import PendingChange
from flockmq_broker.api.mqtt import FAILURE
from flockmq_broker.api.runtime import time_limit
from flockmq_broker.api.topics import is_id

if TYPE_CHECKING:
    from flockmq.cli.connection.connect import Target

WAIT_S: Final = 10.0
"""Timeout for the answer. A device answers in its next turn, which takes a tenth of a second under load, or seconds on
a CPU shared with other programs."""


class RemovalAnswer(msgspec.Struct, omit_defaults=True):
    """The device's answer to a removal request."""

    device: str
    topics: int
    alive: bool
    needs_revocation: bool = False


async def remove(target: Target, name: str, *, as_json: bool = False) -> None:
    """Ask a device to end the membership of another, and print the result.

    Raises:
        ConfigError: `name` is not a valid id.
        NoDevice: No device answers.
        NotAcceptedError: The device is still a member, or this client may not remove devices.
    """
    if not is_id(name):
        raise ConfigError(
            f"{name!r} is not a valid device id; use 1 to 32 characters of a-z, 0-9 and -"
        )
    with PendingChange(f"the removal of {name}", "repeat the command") as change:
        removed = await _request_removal(target, name, change)
    if as_json:
        print_json(removed)
    if removed.alive:
        raise NotAcceptedError(
            f"{name} is still running, so it is not removed; switch it off, and repeat this once `flockmq status` "
            "no longer lists it as up"
        )
    if removed.needs_revocation:
        raise NotAcceptedError(
            f"{name} is not removed, since its certificate is still valid; first run `flockmq fleet revoke {name} "
            "--via HOST`"
        )
    if as_json:
        return
    if removed.topics:
        print_line(f"{name} is removed: {count_of(removed.topics, 'retained topic')} deleted")
    else:
        print_line(f"there are no retained values of {name}")


async def _request_removal(target: Target, name: str, change: PendingChange) -> RemovalAnswer:
    async with connect(target) as client:
        await client.subscribe(REMOVED_TOPIC)
        change.is_sent = True
        if await client.send(REMOVE_TOPIC, name.encode(), 1, retained=False) >= FAILURE:
            raise NotAcceptedError(
                f"the device on {target} lets only operators and its own programs remove a device; use an operator's "
                "--user or --identity"
            )
        with suppress(TimeoutError, ValueError), waiting(f"waiting for {target}"):
            async with time_limit(WAIT_S):
                async for message in client.messages:
                    if message.retained:
                        continue  # the answer to an earlier request
                    removed = msgspec.json.decode(message.payload, type=RemovalAnswer)
                    if removed.device == name:
                        return removed
    raise NoDevice(
        f"the broker on {target} does not answer; choose a device started by `flockmq run` with --host and --port"
    )
