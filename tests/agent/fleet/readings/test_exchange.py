"""The exchange of readings between two worlds, without a network."""

import asyncio
import time
from types import SimpleNamespace

import pytest

from flockmq_agent.fleet.readings.exchange import ReadingsExchange
from flockmq_agent.fleet.readings.replica import ALL_QUIET, Reading, ReadingsReplica
from flockmq_agent.world.reducer import World
from flockmq_broker.api.topics import Delivered

CLOCK = 1_800_000_000_000 << 16
LOST = b'{"state": "lost", "incarnation": 1, "refutation": 0, "at_ms": 1, "by": "old"}'


class Side:
    """A device that knows the status of some absent origins, and has `sensors` readings of each."""

    def __init__(self, name, origins, sensors=0, called=None):
        self.world, self.called, self.sent_bytes = World("home", name), called, 0
        self.replica = ReadingsReplica(self.world, 0)
        local_device = SimpleNamespace(device=name, node=SimpleNamespace(incarnation=1), now_ms=int)
        self.exchange = ReadingsExchange(local_device, self, self.replica, trusts_copies=True)
        for origin in origins:
            self.set_status(origin, LOST, CLOCK)
            for number in range(sensors):
                reading = Reading(origin, f"door-{number}", (1, CLOCK), b'{"open": true}', 9_000)
                self.replica.merge(reading, time.monotonic_ns())

    def set_status(self, origin, payload, clock):
        topic = f"flock/v1/home/status/{origin}"
        self.world.apply(
            Delivered(origin, 1, clock, 0, topic, payload, retained=True, rebuild=False), 0
        )

    def serve(self, _, answer, **__):
        self.answer = answer

    async def call(self, _device, _service, payload, **_):
        self.sent_bytes += len(payload)
        return self.called.answer(SimpleNamespace(payload=payload))


@pytest.mark.slow
async def test_new_device_fetches_many_readings_without_listing_them_again_and_again():
    origins = [f"d{number}" for number in range(30)]
    new = Side("new", origins, called=Side("old", origins, 100))
    assert await new.exchange.fetch("old", origins, ALL_QUIET) == []
    assert len(new.world.snapshot().all_readings) == 3_000
    assert new.sent_bytes < 3_000


async def test_readings_of_a_device_that_was_removed_meanwhile_are_not_taken():
    origins = ["cellar", "shed"]
    new = Side("new", origins, called=Side("old", origins, 1))
    new.set_status("shed", b"", CLOCK + 1)
    await new.exchange.fetch("old", origins, ALL_QUIET)
    assert list(new.world.snapshot().all_readings) == [("cellar", "door-0")]


def test_emptied_device_that_gets_an_old_deletion_first_still_takes_its_later_reading():
    side, now_ns = Side("cellar", []), 60 * 10**9
    side.replica.merge_own(Reading("cellar", "door", (1, CLOCK), b"", 3_000), now_ns)
    side.replica.merge_own(Reading("cellar", "door", (1, CLOCK + 1), b"{}", 90_000), now_ns)
    assert side.world.reading("cellar", "door") is not None


@pytest.mark.virtual_time
@pytest.mark.parametrize(("delays_s", "error_s"), [([7, 0], 0), ([5, 5], 5)])
async def test_wait_for_an_answer_adds_to_an_age_only_if_the_link_stays_slow(delays_s, error_s):
    old = Side("old", ["cellar"], 1)
    new, delays = Side("new", ["cellar"], called=old), iter(delays_s)
    call = new.call

    async def delayed_call(*arguments, **options):
        await asyncio.sleep(next(delays))
        return await call(*arguments, **options)

    new.call = delayed_call
    await new.exchange.fetch("old", ["cellar"], ALL_QUIET)
    true_ns, shown_ns = (each.world.reading("cellar", "door-0").published_ns for each in (old, new))
    assert round((true_ns - shown_ns) / 1e9) == error_s


@pytest.mark.parametrize(("stored", "returned"), [(b'{"n": 1}', b"{}"), (b"", b"{}"), (b"{}", b"")])
@pytest.mark.parametrize("stored_age_ms", [80_000, 100_000])
def test_later_stamp_beats_a_higher_incarnation_only_if_the_ages_agree(
    stored, returned, stored_age_ms
):
    """A younger reading is of a new disk with a low incarnation. An older one is of a clock that was ahead."""
    origin, other, now_ns = Side("cellar", []).replica, Side("hall", []).replica, 60 * 10**9
    origin.merge_own(Reading("cellar", "door", (1, 2 * CLOCK), stored, stored_age_ms), now_ns)
    other.merge(Reading("cellar", "door", (2, CLOCK), returned, 90_000), now_ns)
    origin.merge_own(other.copy("cellar", "door", now_ns), now_ns)
    youngest = stored if stored_age_ms < 90_000 else returned
    assert origin.copy("cellar", "door", now_ns).payload == youngest
