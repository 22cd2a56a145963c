"""The commands of all devices as records for the browser.

`Resources` names a device's commands and says why a fallback is active, but its values are up to five seconds old. The
value is therefore taken from the command's own topic wherever that reaches this device.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Any

from flockmq.features.http.page.limits import SHOWN_CHARACTERS

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_agent.contract.payloads.command import CommandStatus
    from flockmq_agent.world.snapshot import Snapshot


def command_records(
    world: Snapshot, live_payload: Callable[[str], bytes | None]
) -> dict[str, list[dict[str, Any]]]:
    """Return the topic, value, reason for the fallback and age of the evidence of each command, by device.

    Args:
        world: The current snapshot of the world.
        live_payload: Returns the payload that has just arrived on a topic, if there is one.
    """
    return {
        device: [
            {"topic": command.topic, "value": _value(command, live_payload), "why": command.why}
            | (
                {}
                if command.age_ms is None
                else {"age": f"{command.oldest}, {command.age_ms} ms old"}
            )
            for command in heard.message.commands
        ]
        for device, heard in world.resources.items()
        if heard.message.commands
    }


def _value(status: CommandStatus, live_payload: Callable[[str], bytes | None]) -> float | str:
    """Return a command's number, or the text of its message if it has a template."""
    is_shared = not status.topic.startswith("local/")  # each device has local topics of its own
    payload = live_payload(status.topic) if is_shared and not status.why else None
    if payload is None:
        return status.value
    text = payload[:SHOWN_CHARACTERS].decode(errors="replace")
    try:
        number = float(text)
    except ValueError:
        return text
    return number if math.isfinite(number) else text
