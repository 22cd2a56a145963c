"""Each step of the story fails on a swarm that lacks its outcome."""

import contextlib
import json
from unittest.mock import Mock

import pytest

from flockmq.cli.apps.swarm.layout import EAST, ROVERS, WEST
from flockmq.cli.apps.swarm.story import StepFailedError, Story

pytestmark = pytest.mark.virtual_time


class Swarm:
    """Stands in for devices, agents and watcher. With a defect, it behaves wrongly as the last rover sees it."""

    def __init__(self, defect):
        self.defect = defect
        self.sides = [ROVERS]
        self.operations = []
        """Each with the rovers that know it."""
        self.boulder = self.dead = None
        self.version, self.metres = "1", 0
        self.processes = Mock(cut=self.cut, heal=self.heal, drills=Mock(qsize=lambda: 0))

    def side_of(self, rover):
        return next(side for side in self.sides if rover in side)

    async def cut(self, _):
        if self.defect != "the cut has no effect":
            self.sides = [WEST, EAST]

    async def heal(self):
        self.sides = [ROVERS]
        for topic, _, knowers in self.operations:
            if self.defect != f"healing loses {topic}":
                knowers.update(ROVERS)

    async def publish(self, version):
        self.version = version

    @contextlib.asynccontextmanager
    async def killed(self, rover):
        self.dead = None if self.defect == "a dead agent stays up" else rover
        yield
        self.dead = rover if self.defect == "an agent stays lost" else None

    def send(self, rover, topic, payload=""):
        topic = topic.removeprefix("local/flockmq/")
        if topic.startswith("obstacle"):
            self.boulder = payload or (self.defect == "the boulder stays")
        elif self.defect != f"{rover} ignores {topic}":
            self.operations.append((topic, payload, set(self.side_of(rover))))

    def value(self, rover, topic):
        known = [(name, payload) for name, payload, knowers in self.operations if rover in knowers]
        samples = sum(
            json.loads(each)["amount"] for name, each in known if name == "count/samples/add"
        )
        defect = self.defect if rover == ROVERS[-1] else None
        version = "1" if defect == "the old model stays" else self.version
        is_done = samples >= 10 * int(version) and defect != "the model ignores samples"
        match topic.split("/")[2:]:
            case ["agents"]:
                return {f"{each}/driver": "up" for each in self.side_of(rover) if each != self.dead}
            case ["count", _]:
                return samples
            case ["set", _]:
                last = {task: name for name, task in known if name.startswith("set")}
                return sorted(task for task, name in last.items() if name.endswith("add"))
            case [_, "heartbeat", _]:
                return None if defect == "no heartbeats" else {"uptime_s": 1, "links": 2}
            case [_, "obstacle", *_]:
                is_shared = self.boulder and self.defect != "the boulder is not shared"
                return is_shared and {"state": "present"} | json.loads(self.boulder)
            case [_, "sensor", *_]:
                self.metres += not is_done and self.defect != "rovers stand"
                return {"x_m": self.metres, "y_m": 0, "heading_rad": 0}
            case [_, "model-status", *_]:
                return {"state": "active", "running": version}
        is_slow = self.boulder and self.defect != "models ignore the boulder"
        speed = 0 if is_done or defect == "no speed" else 0.1 if is_slow else 0.6
        return {"version": version, "outputs": {"speed": [[speed]], "done": [[float(is_done)]]}}


async def play(defect):
    swarm = Swarm(defect)
    story = Story(swarm, swarm, swarm, Mock(), dict.fromkeys(ROVERS, Mock()))
    with pytest.raises(StepFailedError) if defect else contextlib.nullcontext():
        await story.open()
        await story.play_faults()
    return story.steps


async def test_sound_swarm_passes():
    assert all(step.happened for step in await play(None))


@pytest.mark.parametrize(
    ("defect", "step"),
    [
        ("no speed", "rovers-drive"),
        ("no heartbeats", "heartbeats-arrive"),
        ("the boulder is not shared", "rock-slows-rover"),
        ("models ignore the boulder", "rock-slows-rover"),
        ("the boulder stays", "rover-drives-on"),
        ("a dead agent stays up", "agent-is-lost"),
        ("an agent stays lost", "agent-returns"),
        ("r1 ignores set/tasks/add", "task-is-shared"),
        ("the cut has no effect", "network-splits"),
        ("r5 ignores count/samples/add", "both-sides-change"),
        ("healing loses count/samples/add", "state-converges"),
        ("healing loses set/tasks/remove", "state-converges"),
        ("the model ignores samples", "rovers-stop"),
        ("the old model stays", "new-model-runs"),
        ("rovers stand", "new-model-runs"),
    ],
)
async def test_story_ends_at_the_step_whose_outcome_is_missing(monkeypatch, defect, step):
    monkeypatch.setattr("flockmq.cli.apps.swarm.story.EFFECT_S", 1)
    assert [each.name for each in await play(defect) if not each.happened] == [step]


def edit_payloads(monkeypatch, old, new):
    """Replace a text in all that the story receives, as if the user had edited the swarm's files."""
    value = Swarm.value
    monkeypatch.setattr(
        Swarm, "value", lambda *given: json.loads(json.dumps(value(*given)).replace(old, new))
    )


@pytest.mark.parametrize(
    ("old", "new"),
    [("driver", "Pilot_1"), ("r2/driver", "r2/pilot"), ('{"r1/', '{"r2/arm": "up", "r1/')],
)
async def test_agents_may_have_any_name_and_others_beside_them(monkeypatch, old, new):
    edit_payloads(monkeypatch, old, new)
    assert all(step.happened for step in await play(None))


@pytest.mark.parametrize(
    ("old", "new", "said"),
    [
        ("speed", "velocity", 'a number "speed" in the model.s outputs, but r1 has .*velocity'),
        ("[[0.6]]", "[[null]]", 'a number "speed"'),
        ("done", "ready", 'a number "done"'),
        ("heading_rad", "yaw", 'a number "heading_rad" in the pose'),
        ('"up"', '"lost"', "agents that send heartbeats"),
    ],
)
async def test_story_says_what_an_edited_swarm_lacks(monkeypatch, old, new, said):
    monkeypatch.setattr("flockmq.cli.apps.swarm.story.EFFECT_S", 1)
    edit_payloads(monkeypatch, old, new)
    with pytest.raises(StepFailedError, match=said):
        await play(None)
