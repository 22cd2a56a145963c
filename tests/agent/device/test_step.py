"""What a rover of the team does besides its steps, and what lies on their path."""

import asyncio
import sys
from collections import defaultdict
from pathlib import Path

from flockmq.testing import LocalSwarm, run

TEAM = Path(__file__).parents[3] / "deploy" / "team"
DEVICE = "flockmq_agent.", "flockmq_broker.", "flockmq.features."
STATUS = "flockmq_agent.fleet.status.part"
STEP = "node.publisher", "node.turn", "inference.loop"
"""The modules through which all of a step's calls go."""
OPTIONAL = "flockmq.features.", "flockmq_broker.optional.", "flockmq_broker.node.leases"


def caller():
    """Return the nearest module on the stack that is not one of the event loop's helpers."""
    frame = sys._getframe(2)
    while (name := frame.f_globals["__name__"]).startswith(
        ("asyncio.", "flockmq_broker.base.runtime.t")
    ):
        frame = frame.f_back
    return name


async def drive_for(swarm, seconds):
    """Let the rover step in an empty yard, where there is no news."""
    swarm.simulator.things.clear()
    await swarm.publish_model("1")
    await asyncio.sleep(seconds)


def test_all_periodic_work_of_a_rover_shares_one_wake_up_a_second():
    async def story():
        loop, woken = asyncio.get_running_loop(), defaultdict(set)
        call_at = loop.call_at

        def noting(when, callback, *arguments, **options):
            module, sleeps = caller(), when > loop.time()

            def fire(*arguments):
                if sleeps and module.startswith(DEVICE):
                    woken[round(loop.time(), 2)].add(module)
                callback(*arguments)

            return call_at(when, fire, *arguments, **options)

        loop.call_at = noting
        async with LocalSwarm(TEAM, devices=1) as swarm:
            await drive_for(swarm, 15)
            woken.clear()
            await asyncio.sleep(10)
            others = {at: names for at, names in woken.items() if STATUS not in names}
            assert (others, len(woken)) == ({}, 10)

    run(story(), timeout=100)


def test_a_step_runs_no_code_of_features_that_are_not_configured():
    async def story():
        modules = set()
        async with LocalSwarm(TEAM, devices=2) as swarm:
            await drive_for(swarm, 5)

            def note(frame, *_):
                name = frame.f_globals["__name__"]
                while frame and name.startswith(OPTIONAL) and name not in modules:
                    if frame.f_globals["__name__"].endswith(STEP):
                        modules.add(name)
                    frame = frame.f_back

            sys.setprofile(note)
            try:
                await asyncio.sleep(2)
            finally:
                sys.setprofile(None)
        assert {name.split(".")[2] for name in modules} == {"floor_tracker"}

    run(story(), timeout=100)


def test_reports_of_a_steps_pose_and_scan_share_one_record():
    async def story():
        records = []

        def note(event):
            topics = [each.topic for each in getattr(event, "messages", ())]
            records.append([topic for topic in topics if "/tracks/" in topic])

        async with LocalSwarm(TEAM, devices=1) as swarm:
            await swarm.publish_model("1")
            await asyncio.sleep(5)
            swarm.device("r1").node.watch_events(note)
            await asyncio.sleep(5)
        sizes = [len(topics) for topics in records if topics]
        assert sizes.count(2) > sizes.count(1)  # a sample takes a record of its own

    run(story(), timeout=100)
