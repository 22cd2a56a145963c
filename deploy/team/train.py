"""Trains version 2 of the team's model by imitating version 1, and saves it beside this file.

It needs flockmq's extra `train`, and `pip install torch onnx onnxscript tqdm`.
"""

import argparse
import logging
import warnings
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from pathlib import Path

import numpy as np
import torch
from torch import Tensor, nn
from torch.nn.functional import binary_cross_entropy_with_logits, cross_entropy
from tqdm import tqdm, trange

from flockmq.training import SwarmEnv

FOLDER = Path(__file__).parent
INPUTS = "litter", "places", "rovers", "solids", "pose"
NETWORKS = [{}, {}, {"delay_s": (0.02, 0.2), "loss": 0.1}, {"splits": [(10, 30, ["r1", "r2"])]}]
VARIANTS = 12  # of each recorded observation
STEPS, BATCH, LEARNING_RATE = 6000, 256, 0.01
TEST_SEEDS, TEST_S = range(1000, 1008), 30  # after that time, the litter runs out
GRIPPER_M, DOCK = 0.45, (-4, -4)
SPEEDS, TURNS = torch.arange(-4, 9) / 10, torch.arange(-8, 9) / 4  # the commands to choose from
OPTIONS = """\
canary_share = 0.2  # one of five rovers tries this version first,
health_window = 10  # for this many seconds
"""
CASES = """
[[case]]
name = "it drives straight to a piece if the way is free"
inputs.litter = [[[2, 0, 1, 1], [0, 0, 0, 0], [0, 0, 0, 0]]]
expect.command.0 = { min = 0.6 }
expect.command.1 = { min = -0.3, max = 0.3 }

[[case]]
name = "it does not drive into a wall"
inputs.litter = [[[2, 0, 1, 1], [0, 0, 0, 0], [0, 0, 0, 0]]]
inputs.solids = [[[0.4, 0, 1], [0, 0, 0], [0, 0, 0]]]
expect.command.0 = { max = 0 }

[[case]]
name = "it picks up its piece under the gripper"
inputs.litter = [[[0.47, 0.02, 1, 1], [0, 0, 0, 0], [0, 0, 0, 0]]]
expect.arrived = { min = 1 }

[[case]]
name = "a low battery makes it leave its piece"
inputs.litter = [[[1, 0, 1, 1], [0, 0, 0, 0], [0, 0, 0, 0]]]
inputs.pose = [[0, 0, 0, 1]]
expect.choice = { min = 6 }
"""


def play(env: SwarmEnv, version: int, seed: int) -> list[dict]:
    """Let a version drive for one episode, and return the observations of all rovers."""
    policy, seen = env.policy(version), []
    observations, _ = env.reset(seed)
    while env.agents:
        seen += observations.values()
        observations, *_ = env.step(policy(observations))
    return seen


def join(parts: list[dict]) -> dict:
    """Concatenate the arrays that have the same name."""
    return {name: np.concatenate([part[name] for part in parts]) for name in parts[0]}


def vary(seen: dict, random: np.random.Generator) -> dict:
    """Return variants of observations. They show what a good driver rarely meets, such as a crowd."""
    count = len(seen["pose"])
    angle = random.normal(size=count) * random.choice([0.05, 0.3, 2], count)
    cos, sin, mirror = np.cos(angle), np.sin(angle), random.choice([-1, 1], count)
    turn = np.array([[cos, sin], [-sin * mirror, cos * mirror]]).transpose(2, 0, 1)
    varied = {}
    for name, table in seen.items():
        steps = np.where(random.random(count) < 0.3, random.permutation(count), np.arange(count))
        varied[name] = rows = table[steps]  # some tables come from other steps
        if name != "pose":
            nearer = random.uniform(0.2, 2, (count, 3, 1)).clip(max=1)
            rows[..., :2] = rows[..., :2] @ turn * nearer + random.normal(0, 0.05, (count, 3, 2))
            rows *= rows[..., -1:] * (random.random((count, 3, 1)) > 0.2)  # some rows go missing
    varied["rovers"][..., 2:4] = varied["rovers"][..., 2:4] @ turn
    pose, is_low = varied["pose"], random.random(count) < 0.1  # on the way to the dock
    pose[is_low, :2] += (DOCK - pose[is_low, :2]) * random.random((sum(is_low), 1))
    pose[is_low, 3] = 1
    return varied


def collect(seed: int, network: dict) -> dict:
    """Return variants of the observations of one episode, each with the outputs of version 1."""
    env, random = SwarmEnv(FOLDER, version=1, seconds=60, **network), np.random.default_rng(seed)
    seen, teacher = join(play(env, 1, seed)), env.policy(1)
    inputs = join([vary(seen, random) for _ in range(VARIANTS)])
    each = ({name: inputs[name][[at]] for name in inputs} for at in range(len(inputs["pose"])))
    return inputs | join([teacher({"r1": observation})["r1"] for observation in each])


def layers(inputs: int, width: int, outputs: int) -> nn.Module:
    """Return a network with two hidden layers."""
    hidden = nn.Linear(inputs, width), nn.ReLU(), nn.Linear(width, width), nn.ReLU()
    return nn.Sequential(*hidden, nn.Linear(width, outputs))


def polar(rows: Tensor, ahead_m: float = 0) -> Tensor:
    """Return the direction and the log of the distance of each row, seen from a point ahead of the rover."""
    offset = rows[..., :2] - torch.tensor([ahead_m, 0])
    distance = offset.square().sum(-1, keepdim=True).sqrt() + 0.01
    return torch.cat([offset / distance, distance.log()], -1)


class Driver(nn.Module):
    """Scores each goal with one small network, and gives the best goal and the obstacles to the others."""

    def __init__(self) -> None:
        super().__init__()
        self.score, self.grip = layers(11, 32, 1), layers(11, 32, 2)
        self.avoid, self.steer = layers(17, 64, 64), layers(75, 128, len(SPEEDS) + len(TURNS))

    def logits(self, inputs: dict, choice: Tensor | None = None) -> tuple[Tensor, ...]:
        """Return the logits of the goals, speeds, turn rates and gripper flags. Training passes the right choice."""
        litter, places, rovers, solids, pose = (inputs[name] for name in INPUTS)
        # A low battery adds the dock as a seventh goal.
        east, north, heading, is_low = pose[:, None].unbind(-1)
        east, north, cos, sin = DOCK[0] - east, DOCK[1] - north, heading.cos(), heading.sin()
        dock = torch.stack([east * cos + north * sin, north * cos - east * sin, is_low, is_low], -1)
        rows = torch.cat([litter, places, dock * is_low[..., None]], 1)
        # Each goal is seen from the rover and from its gripper, and says which table it is from.
        tables = torch.eye(3)[[0, 0, 0, 1, 1, 1, 2]].expand(len(rows), -1, -1)
        goals = torch.cat([polar(rows), polar(rows, GRIPPER_M), rows[..., 2:], tables], -1)
        scores = self.score(goals)[..., 0]
        choice = scores.argmax(1, keepdim=True) if choice is None else choice
        goal = goals.take_along_dim(choice[..., None], 1)
        # A solid is like a rover without speed. Pooling makes the obstacles' order irrelevant.
        rows = torch.cat([rovers, solids[..., [0, 1, 2, 2, 2]] * torch.tensor([1, 1, 0, 0, 1])], 1)
        is_rover = torch.tensor([[1.0]] * 3 + [[0.0]] * 3).expand(len(rows), -1, -1)
        obstacles = torch.cat([polar(rows), rows[..., 2:4], is_rover, goal.expand(-1, 6, -1)], -1)
        danger = (self.avoid(obstacles).relu() * rows[..., 4:]).amax(1)
        command = self.steer(torch.cat([goal[:, 0], danger], -1))
        return scores, *command.split([len(SPEEDS), len(TURNS)], 1), self.grip(goal[:, 0])

    def forward(self, inputs: dict) -> tuple[Tensor, ...]:
        """Return the outputs. The command is the likeliest one, since the mean of two detours leads into the rock."""
        scores, speeds, turns, flags = self.logits(inputs)
        command = torch.stack([SPEEDS[speeds.argmax(1)], TURNS[turns.argmax(1)]], 1)
        return command, scores.argmax(1, keepdim=True), *(flags > 0).float().split(1, 1)


def train(examples: dict) -> Driver:
    """Return a model that imitates the examples."""
    driver = Driver()
    optimiser = torch.optim.AdamW(driver.parameters(), fused=True)
    schedule = torch.optim.lr_scheduler.OneCycleLR(optimiser, LEARNING_RATE, total_steps=STEPS)
    for _ in trange(STEPS, desc="training"):
        rows = torch.randint(len(examples["pose"]), (BATCH,))
        batch = {name: values[rows] for name, values in examples.items()}
        scores, speeds, turns, flags = driver.logits(batch, batch["choice"])
        right_flags = torch.cat([batch["arrived"], batch["in_reach"]], 1)
        loss = (
            cross_entropy(scores, batch["choice"][:, 0])
            + cross_entropy(speeds, (batch["command"][:, :1] - SPEEDS).abs().argmin(1))
            + cross_entropy(turns, (batch["command"][:, 1:] - TURNS).abs().argmin(1))
            + binary_cross_entropy_with_logits(flags, right_flags)
        )
        optimiser.zero_grad()
        loss.backward()
        optimiser.step()
        schedule.step()
    return driver.eval()


def save(driver: Driver, examples: dict) -> None:
    """Write version 2 with its options and its test cases. A running swarm looks for the model, so that comes last."""
    logging.getLogger("torch.onnx").setLevel(logging.ERROR)  # it lists packages that are not needed
    warnings.simplefilter("ignore", FutureWarning)
    (FOLDER / "drive-2.toml").write_text(OPTIONS)
    (FOLDER / "cases-2.toml").write_text((FOLDER / "cases.toml").read_text() + CASES)
    torch.onnx.export(
        driver,
        f=FOLDER / "drive-2.onnx",
        kwargs={"inputs": {name: examples[name][:1] for name in INPUTS}},
        input_names=INPUTS,
        output_names=["command", "choice", "arrived", "in_reach"],
        external_data=False,  # devices get only this file, so it must hold the weights
        verbose=False,
    )
    print("saved drive-2.onnx, drive-2.toml and cases-2.toml")


def score(version: int, seed: int) -> tuple[int, int]:
    """Return how many pieces a version collects in one episode, and how often it bumps."""
    env = SwarmEnv(FOLDER, version=version, seconds=TEST_S)
    play(env, version, seed)
    return len(env.simulator.picks_s), env.simulator.bumps


def main() -> None:
    """Train version 2, or compare it with version 1. Each episode runs in a process of a pool."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--compare", action="store_true", help="score both versions in new yards")
    is_comparing = parser.parse_args().compare
    torch.manual_seed(1)
    torch.set_num_threads(1)  # on a busy machine, several threads mostly wait for each other
    with ProcessPoolExecutor() as pool:
        if is_comparing:
            for version in 2, 1:
                scores = pool.map(partial(score, version), TEST_SEEDS)
                pieces, bumps = np.sum([*tqdm(scores, "driving", len(TEST_SEEDS))], 0)
                rate = pieces / (len(TEST_SEEDS) * TEST_S / 60)
                print(f"version {version}: {rate:.1f} pieces a minute, {bumps} bumps")
        else:
            episodes = pool.map(collect, range(len(NETWORKS)), NETWORKS)
            arrays = join([*tqdm(episodes, "collecting", len(NETWORKS))])
            examples = {name: torch.from_numpy(array) for name, array in arrays.items()}
            save(train(examples), examples)


if __name__ == "__main__":
    main()
