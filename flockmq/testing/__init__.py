"""Test helpers for programs: an in-process fleet whose devices can be killed and cut off, and virtual time.

    async def story():
        async with LocalFleet("robot-a", "robot-b") as fleet:
            await fleet["robot-a"].publish("door", "open", retain=True)
            await fleet.agreed()
            await fleet.kill("robot-a")
            assert fleet["robot-b"].retained_value("door") == b"open"

    run(story())

`LocalSwarm` is such a fleet for a swarm's folder. The helpers need no test framework, and work with any.
"""

from importlib import import_module
from typing import TYPE_CHECKING

from flockmq.testing.local_fleet import LocalFleet
from flockmq.testing.virtual_time import run
from flockmq.testing.waiting import until

__all__ = ["LocalFleet", "LocalSwarm", "run", "until"]

if TYPE_CHECKING:
    from flockmq.testing.local_swarm import LocalSwarm
else:

    def __getattr__(name: str) -> type:
        """Import `LocalSwarm` on first use, since it loads packages that tests of nodes do not need."""
        if name != "LocalSwarm":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return import_module("flockmq.testing.local_swarm").LocalSwarm
