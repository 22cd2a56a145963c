"""The file in which a board's device records the latest heartbeats of its agents and results of its model.

The installer and the agent's watchdog read it. They do not ask over MQTT, because the device may require a login that
they lack. The file is in memory, and its times are those of the monotonic clock, which all processes share.
"""

from pathlib import Path
from typing import Final

import msgspec

VARIABLE: Final = "FLOCKMQ_ACTIVITY_FILE"
"""The environment variable with which flockmq.service asks for the file."""
FILE: Final = Path("/run/flockmq/activity.json")
"""The value that the service gives it."""
FRESH_S: Final = 5.0
"""The age beyond which the file shows that the device itself has paused. It is written once a second."""


class LastHeartbeat(msgspec.Struct, frozen=True):
    """When an agent was last seen, how long it may be silent, and whether its device takes it for lost."""

    at_s: float
    timeout_s: float
    is_lost: bool


class Activity(msgspec.Struct, frozen=True):
    """What a device has seen between its start and `at_s`."""

    at_s: float
    heartbeats: dict[str, LastHeartbeat] = {}
    """By the agent's name. Agents that have said goodbye are left out."""
    results_s: tuple[float, ...] = ()
    """The last two times at which the device's model had given new results, the earlier one first."""
    why_no_results: str = ""
    is_withheld: bool = False
    """Whether the rover has no permit. Its model's results then count although they are not published."""

    def living_agents(self) -> dict[str, LastHeartbeat]:
        """Return the heartbeats of the agents that are not lost."""
        return {
            name: heartbeat for name, heartbeat in self.heartbeats.items() if not heartbeat.is_lost
        }


def read_activity(path: Path) -> Activity | None:
    """Return the file's content, or None if no device has written it."""
    try:
        return msgspec.json.decode(path.read_bytes(), type=Activity)
    except (OSError, msgspec.DecodeError):
        return None
