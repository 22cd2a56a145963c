"""The event loops that async tests run on, and how a test's markers choose among them."""

import asyncio

import uvloop

from flockmq.testing.repeatable import Seed
from flockmq.testing.virtual_time import VirtualLoop, virtual_clocks

VIRTUAL_TIMEOUT_S = 6 * 3_600
"""A test on virtual time is cancelled after this long, since periodic timers would keep it waiting for ever."""

LOOPS = {"asyncio": asyncio.new_event_loop, "uvloop": uvloop.new_event_loop}


class VirtualTimeLoop(VirtualLoop):
    """Does for pytest-asyncio what `flockmq.testing.run` does: while this loop runs, all clocks are virtual and all
    random choices are seeded."""

    def __init__(self):
        self._seed = Seed()
        super().__init__()

    def run_until_complete(self, future):
        if isinstance(
            future, asyncio.Task
        ):  # a test or a fixture, as opposed to the loop's own shutdown
            reason = f"the test still waits after {VIRTUAL_TIMEOUT_S} s of virtual time"
            limit = self.call_later(VIRTUAL_TIMEOUT_S, future.cancel, reason)
            future.add_done_callback(lambda _: limit.cancel())
        with virtual_clocks(self), self._seed.applied():
            return super().run_until_complete(future)


def loop_factories(test, default=("asyncio",)):
    """Return the loops for a test by name. The test runs once on each."""
    if test.get_closest_marker("virtual_time"):
        return {"virtual": VirtualTimeLoop}
    marker = test.get_closest_marker("event_loop")
    return {name: LOOPS[name] for name in (marker.args if marker else default)}
