"""A random story of a fleet that splits while programs and devices restart, and what was wrong in the end."""

import asyncio
from itertools import pairwise
from random import Random

from flockmq.testing import run
from tests.broker.node.virtual_fleet import SILENT_S, Program, VirtualFleet

SPLIT_S = 60
SETTLE_S = 30
EVENTS = ("move", "move", "lose", "stop", "publish", "kill", "boot", "boot")


def run_story(seed, directory, skew_ms=0):
    """Run the story of a seed, in which clocks are wrong by up to `skew_ms`, and return what was wrong in the end."""
    return run(_tell(Random(seed), directory, skew_ms))


async def _tell(random, directory, skew_ms):
    story = _Story(random, directory, skew_ms)
    try:
        await story.run()
        return [*story.wrong_values(), *story.copies()]
    finally:
        await story.fleet.close()


class _Story:
    def __init__(self, random, directory, skew_ms):
        self.random = random
        self.names = names = "abcdef"[: random.randint(3, 6)]
        edges = [(random.choice(names[:at]), names[at]) for at in range(1, len(names))]
        more = {tuple(sorted(random.sample(names, 2))) for _ in range(3)}
        skews_ms = {name: random.randint(-skew_ms, skew_ms) for name in names}
        self.fleet = VirtualFleet(directory, names, edges + sorted(more - {*edges}), skews_ms)
        self.programs = [Program(self.fleet, f"p{at}", retained=at < 3) for at in range(4)]
        self.ended = set()

    async def run(self):
        loop, random, fleet = asyncio.get_running_loop(), self.random, self.fleet
        await asyncio.sleep(1)
        for program in self.programs:
            program.connect(random.choice(self.names))
        await asyncio.sleep(random.uniform(1, 20))
        fleet.partitions.update({name: random.randrange(3) for name in self.names})
        end_s = loop.time() + SPLIT_S
        while loop.time() < end_s:
            await asyncio.sleep(random.uniform(0.1, 15))
            program, device = random.choice(self.programs), random.choice(self.names)
            self.happen(random.choice(EVENTS), program, device)
        for name in set(self.names) - fleet.nodes.keys():
            fleet.boot(name)
        fleet.partitions.update(dict.fromkeys(self.names, 0))
        await asyncio.sleep(SETTLE_S)

    def happen(self, event, program, device):
        """Let something happen, if it can now."""
        fleet, random = self.fleet, self.random
        match event:
            case "move" if device in fleet.nodes and program not in self.ended:
                program.connect(device, will_on=random.choice(["", f"{program.name}/other"]))
            case "lose" if program not in self.ended:
                program.vanish()
                self.ended.add(program)
            case "stop" if program.device and program.connected_for_s > 2 * SILENT_S:
                program.say_goodbye()
                self.ended.add(program)
            case "publish" if program.device:
                program.publish(b"online %d" % program.connections)
            case "kill" if len(fleet.nodes) > 2 and device in fleet.nodes:
                fleet.kill(device)
                for each in self.programs:
                    if each.device == device:
                        each.vanish()
                        if random.random() < 0.5:
                            self.ended.add(each)
                        else:
                            each.connect(random.choice(sorted(fleet.nodes)))
            case "boot" if down := sorted(set(self.names) - fleet.nodes.keys()):
                fleet.boot(random.choice(down))

    def wrong_values(self):
        """Yield what devices show of programs, if it is not so."""
        for program in self.programs:
            topic = program.topic
            values = {node.retained_value(topic) for node in self.fleet.nodes.values()}
            is_lost = program in self.ended and program.will.topic == topic
            if len(values) > 1:
                yield f"devices disagree about {topic}: {values}"
            elif program.device and not all(value.startswith(b"online") for value in values):
                yield f"{program.name} is connected, but shown as {values}"
            elif is_lost and values == {program.state} != {b"stopped"}:
                yield f"{program.name} is lost, but shown as {values}"

    def copies(self):
        """Yield the wills that a device's subscribers got twice."""
        for name, topics in self.fleet.heard.items():
            for topic, payloads in topics.items():
                for one, other in pairwise(payloads):
                    if one == other and one.startswith(b"lost"):
                        yield f"{name} got {one} on {topic} twice"
