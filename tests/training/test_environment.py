"""`SwarmEnv`, with the team's folder and the template."""

import asyncio
import math
import multiprocessing
import pickle
import random
import shutil
import threading
import time
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import closing

import numpy as np
import psutil
import pytest
from onnx import TensorProto, helper
from pettingzoo.test import parallel_api_test, parallel_seed_test

from flockmq import ConfigError, FlockmqError
from flockmq.cli.apps.swarm.template import create_swarm
from flockmq.testing import LocalSwarm, run, until
from flockmq.training import SwarmEnv
from tests.project.docs.pages import append, blocks, edit
from tests.support.paths import ROOT

TEAM = ROOT / "deploy/team"
STAND = {"command": [0, 0], "choice": 6, "arrived": 0, "in_reach": 0}


@pytest.fixture
def make():
    made = []

    def make(folder=TEAM, *arguments, **options):
        made.append(SwarmEnv(folder, *arguments, **{"devices": 2} | options))
        return made[-1]

    yield make
    for env in made:
        env.close()


@pytest.fixture
def template(tmp_path):
    create_swarm(tmp_path, "farm", 2)
    return tmp_path


def play(env, seed=1, act=None):
    """Return the observations of an episode."""
    act, seen = act or env.policy(), [env.reset(seed=seed)[0]]
    while env.agents:
        seen.append(env.step(act(seen[-1]))[0])
    return seen


def flat(seen):
    return [[array.tolist() for one in step.values() for array in one.values()] for step in seen]


@pytest.mark.long
def test_pettingzoo_accepts_it(make):
    options = {"seconds": 3, "loss": 0.1, "delay_s": (0, 0.2), "splits": [(1, 2, ["r1"])]}
    parallel_api_test(make(**options), num_cycles=100)
    parallel_seed_test(lambda: make(**options), num_cycles=100)


def test_episode_has_a_step_for_each_pose_and_ends_as_the_user_says(make):
    def speed(env, rover):
        return env.simulator.bodies[rover].speed_mps

    env = make(TEAM, speed, lambda env: speed(env, "r1") > 0.7, seconds=1)
    observations, infos = env.reset(seed=1)
    assert env.observation_space("r1").contains(observations["r1"])
    assert infos["r1"]["rows"]["rovers"] == (None,) * 3 and infos["r1"]["is_new"]
    actions = dict.fromkeys(env.agents, STAND)
    for step in range(1, 11):
        _, rewards, terminations, truncations, infos = env.step(actions)
        assert env.time_s == pytest.approx(step / 10, abs=1e-3)
        assert (rewards["r1"], terminations["r1"], truncations["r1"]) == (0, False, step == 10)
    assert infos["r1"]["rows"]["rovers"] == ("r2", None, None)
    with pytest.raises(FlockmqError, match="over; call `reset`"):
        env.step(actions)

    env.reset()
    while env.agents:
        _, rewards, terminations, truncations, _ = env.step({"r1": STAND | {"command": [99, 0]}})
    assert (terminations["r1"], truncations["r1"], rewards["r2"]) == (True, False, 0)
    assert env.simulator.bodies["r1"].command == pytest.approx((0.8, 0)), "the version's range"


@pytest.mark.slow
def test_episode_has_no_socket_or_process_and_leaves_nothing_behind(make):
    own = psutil.Process()
    env, threads, children = make(seconds=0.3), set(threading.enumerate()), own.children()
    addresses = {each.laddr for each in own.net_connections("inet")}
    play(env)
    assert {each.laddr for each in own.net_connections("inet")} <= addresses
    assert set(own.children()) <= set(children)
    assert abs(time.time() - own.create_time()) < 86_400, "real time between two steps"
    started = set(threading.enumerate()) - threads
    env.close()
    for thread in started:
        thread.join(60)
    assert started and not any(thread.is_alive() for thread in started)


def episode_of(env):
    with closing(env):
        return flat(play(env, seed=3))


@pytest.mark.long
def test_seed_repeats_an_episode_in_other_processes_and_in_a_notebook(make):
    env = make(seconds=2, loss=0.2, delay_s=(0, 0.1))
    here = flat(play(env, seed=3))
    with ProcessPoolExecutor(2, multiprocessing.get_context("spawn")) as pool:
        assert list(pool.map(episode_of, [env, env])) == [here, here]

    async def notebook():
        return episode_of(pickle.loads(pickle.dumps(env)))

    assert asyncio.run(notebook()) == here != flat(play(env, seed=4))


def neighbour_y(env):
    """Let r2 drive north. Return by how much its position on r1's map lags at each step."""
    env.reset(seed=1)
    lags = []
    while env.agents:
        observations, *_ = env.step({"r1": STAND, "r2": STAND | {"command": [0.8, 0]}})
        (x, *_, present), own = observations["r1"]["rovers"][0, 0], observations["r1"]["pose"][0]
        lags.append(observations["r2"]["pose"][0, 1] - own[1] - x if present else math.nan)
    return np.array(lags)


@pytest.mark.long
def test_delay_loss_and_splits_change_what_a_rover_knows(make):
    assert np.abs(neighbour_y(make(seconds=3))).max() < 0.3
    assert np.isnan(neighbour_y(make(seconds=3, delay_s=0.45))).sum() == 4
    assert np.isnan(neighbour_y(make(seconds=0.3, loss=0.999))).all()
    lags = neighbour_y(make(seconds=4, splits=[(0.05, 3, ["r2"])]))
    assert lags[28] > 1.5 and abs(lags[-1]) < 0.3


STATE = """
def sense(self, report):
    if not hasattr(self, "has_written"):
        self.has_written = name = self.rover.name
        report.add_to_count("samples", 2)
        report.add_to_set("tasks", name)
        report.put_record("holes", name, depth_m=4, ttl_s=4)

Driver.sense = sense

if __name__"""


@pytest.mark.slow
def test_shared_state_converges_after_a_split_and_expires(make, template):
    edit(template / "agent.py", "if __name__", STATE)
    edit(
        template / "hardware.py",
        "        # A real rover",
        "        self.name = name\n        # A real rover",
    )
    edit(template / "rover.toml", '"floor/map/nearest.rock.distance_m"', '"count(table/holes/+)"')
    (template / "cases.toml").unlink()
    env = make(template, seconds=7, splits=[(0, 2.2, ["r1"])], delay_s=0.01)
    env.reset(seed=1)
    states = []
    while env.agents:
        observation = env.step({})[0]["r1"]
        state = {
            name: observation[name].item() for name in ("samples", "tasks", "drivers", "rock_m")
        }
        states += [state] * (state not in states[-1:])
    assert {"samples": 4, "tasks": 2, "drivers": 2, "rock_m": 2} in states
    assert states[-1] == {"samples": 4, "tasks": 2, "drivers": 2, "rock_m": 0}


@pytest.mark.slow
def test_rover_without_a_pose_keeps_its_observation_and_stops(make, template):
    append(
        template / "hardware.py",
        "pose = Rover.pose\nRover.pose = lambda own: own.has_pose and pose(own) or None",
    )
    append(template / "hardware.py", "Rover.has_pose = True")
    env = make(template, seconds=5)
    before, _ = env.reset(seed=1)
    env.step(dict.fromkeys(env.agents, {"speed": 1, "done": 0}))  # noqa: RUF024 - it is not changed
    env.hardware["r2"].has_pose = False
    while env.agents:
        observations, *_, infos = env.step(dict.fromkeys(env.agents, {"speed": 1, "done": 0}))  # noqa: RUF024 - as above
        assert (infos["r1"]["is_new"], infos["r2"]["is_new"]) == (True, False)
    assert observations["r2"].keys() == before["r2"].keys()
    assert [env.hardware[rover]._motion[0] for rover in ("r1", "r2")] == [1, 0]


@pytest.mark.slow
def test_recurrent_version_keeps_a_state_for_each_rover_and_episode(make, template):
    tensor = lambda name: helper.make_tensor_value_info(name, TensorProto.FLOAT, [1, 1])  # noqa: E731 - short
    nodes = [helper.make_node("Add", ["rock_m", "total"], [name]) for name in ("speed", "next")]
    graph = helper.make_graph(
        nodes, "sum", [tensor("rock_m"), tensor("total")], [tensor("speed"), tensor("next")]
    )
    model = helper.make_model(graph, ir_version=8, opset_imports=[helper.make_opsetid("", 17)])
    (template / "drive-3.onnx").write_bytes(model.SerializeToString())
    (template / "drive-3.toml").write_text('state = "next=total"')
    (template / "cases.toml").unlink()
    env = make(template)
    policy, one = env.policy(), {"rock_m": np.ones((1, 1), np.float32)}
    assert list(env.observation_space("r1")) == ["rock_m"]
    for _ in range(2):
        env.reset()
        speeds = [policy({rover: one})[rover]["speed"].item() for rover in ("r1", "r1", "r2")]
        assert speeds == [1, 2, 1]


@pytest.mark.parametrize(
    ("actions", "message"),
    [
        ({"r9": STAND}, "no rover 'r9'"),
        ({"r1": [0, 0]}, r"a dictionary of command \(1, 2\), choice"),
        ({"r1": {"command": [0, 0]}}, "a dictionary of"),
        ({"r1": STAND | {"command": 1}}, r"command of an action takes finite numbers of shape \(1, 2\)"),
        ({"r1": STAND | {"command": [math.nan, 0]}}, "finite numbers"),
        ({"r1": STAND | {"choice": 0.5}}, "whole numbers"),
    ],
)  # fmt: skip
@pytest.mark.slow
@pytest.mark.long_cases
def test_wrong_action_is_refused_and_changes_nothing(make, actions, message):
    env = make(devices=1)
    env.reset()
    with pytest.raises(ValueError, match=message):
        env.step(actions)
    assert (env.time_s, env.agents) == (0, ["r1"])


@pytest.mark.parametrize(
    "options",
    [
        {"loss": 10}, {"loss": 1}, {"loss": "0.1"}, {"loss": math.nan}, {"delay_s": -1}, {"delay_s": (2, 1)},
        {"delay_s": math.inf}, {"seconds": 0}, {"splits": [(1, 2, "r1")]}, {"splits": (1, 2, ["r1"])},
        {"splits": [(2, 1, ["r1"])]}, {"splits": [(1, 2, ["r7"])]},
    ],
)  # fmt: skip
def test_wrong_option_is_named(make, options):
    with pytest.raises(ConfigError, match=f"^{next(iter(options))} "):
        make(**options)


@pytest.mark.long
def test_model_without_inputs_and_crash_are_explained(make, tmp_path):
    folder = shutil.copytree(TEAM, tmp_path / "team")
    edit(folder / "rover.toml", "pose/battery_low", "pose/battery")
    with pytest.raises(ConfigError, match=r"model of r1 gets no inputs: .*pose/battery"):
        make(folder, devices=1).reset()
    edit(folder / "rover.toml", "pose/battery", "pose/battery_low")
    edit(folder / "agent.py", '["arrived"]', '["arived"]')
    with pytest.raises(
        FlockmqError, match=r"agent\.py, line \d+: the model has no output 'arived'"
    ):
        play(make(folder, devices=1))


def test_settings_that_do_not_run_in_training_are_refused(make, template):
    (template / "rover.toml").write_text('site = "farm"')
    with pytest.raises(ConfigError, match=r"needs \[model\] with `inputs`"):
        make(template)


@pytest.mark.long
@pytest.mark.parametrize("section", ["Tests on virtual time", "A training environment"])
def test_example_of_the_manual_runs(section, monkeypatch):
    monkeypatch.chdir(ROOT)
    exec(blocks("docs/features/training.md", section)[0].text, {})


UNRULY = """
import random, sys, numpy
from time import monotonic

class Rover(Rover):
    def __init__(self, name):
        super().__init__(name)
        time.sleep(0.04 * int(sys.argv[1][1:]))
        self.draws = random.random(), numpy.random.rand()
    def clocks(self): return time.monotonic(), monotonic(), time.perf_counter()
"""


@pytest.mark.slow
def test_hardware_keeps_the_episodes_time_seed_and_pace(make, template):
    append(template / "hardware.py", UNRULY)
    env, draws, own_state = make(template), [], random.getstate()
    for seed in 1, 1, 2:
        env.reset(seed=seed)
        before = env.hardware["r1"].clocks()
        assert all(info["is_new"] for info in env.step({})[-1].values())
        assert np.subtract(env.hardware["r1"].clocks(), before) == pytest.approx(
            [0.5] * 3, abs=0.01
        )
        draws.append(env.hardware["r1"].draws)
    assert draws[0] == draws[1] and not set(draws[0]) & set(draws[2])
    assert random.getstate() == own_state


@pytest.mark.long
def test_environments_in_two_threads_take_turns(make):
    before, envs = (time.time, threading.Lock), [make(seconds=1) for _ in range(2)]
    with ThreadPoolExecutor(2) as pool:
        one, other = pool.map(episode_of, envs)
    assert one == other and (time.time, threading.Lock) == before


@pytest.mark.long
def test_split_is_noticed_as_soon_as_on_devices(make, template):
    async def on_devices():
        async with LocalSwarm(template) as swarm:
            await asyncio.sleep(10)
            swarm.cut("r2")
            began_s, device = time.monotonic(), swarm.device("r1")
            await until(lambda: device.model_inputs().values["drivers"] == 1)
            return time.monotonic() - began_s

    env = make(template, splits=[(10, 20, ["r2"])])
    env.reset(seed=1)
    while env.step({})[0]["r1"]["drivers"] == 2 or env.time_s < 10:
        pass
    assert env.time_s - 10 == pytest.approx(run(on_devices()), abs=1)
    while env.step({})[0]["r1"]["drivers"] == 1:
        assert env.time_s < 22


@pytest.mark.slow
@pytest.mark.parametrize(
    ("source", "message"),
    [
        ('"count(link/+/+/rtt_ms)"', r"does not simulate count\(link/"),
        ('{ samples = 1, of = "local/mic/pcm" }', "must run for each reading or window"),
    ],
)
def test_input_that_would_differ_from_a_devices_is_refused(make, template, source, message):
    edit(template / "rover.toml", '"floor/map/nearest.rock.distance_m"', source)
    sense = 'Driver.sense = lambda _, report: report.publish("local/mic", {"pcm": [1, 2, 3]})'
    edit(template / "agent.py", "if __name__", f"{sense}\nif __name__")
    with pytest.raises(ConfigError, match=message):
        play(make(template, seconds=3))
