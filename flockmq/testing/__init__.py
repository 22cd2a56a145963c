"""For tests of programs: a fleet in one process, whose devices can be killed and cut off, and virtual time.

    async def story():
        async with LocalFleet("robot-a", "robot-b") as fleet:
            await fleet["robot-a"].publish("door", "open", retain=True)
            await fleet.agreed()
            await fleet.kill("robot-a")
            assert fleet["robot-b"].retained_value("door") == b"open"

    run(story())

It needs no test framework, and works with any.
"""

from flockmq.testing.local_fleet import LocalFleet
from flockmq.testing.virtual_time import run
from flockmq.testing.waiting import until

__all__ = ["LocalFleet", "run", "until"]
