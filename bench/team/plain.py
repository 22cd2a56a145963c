"""A rover for named samples without flockmq. It has the same model and rules, and shares its state by hand.

Each step sends one message to all others: the pose with its claim, and the samples that the rover has found or
finished since the last one. The first claim of a sample wins, and a claim lapses with its pose. The transport must be
reliable. The rover trusts all clocks, stores nothing, and does not catch up after a split.
"""

from __future__ import annotations

import cmath
import json
from typing import TYPE_CHECKING, Any, Final

import numpy as np

from bench.team.folder import load, load_model

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

__all__ = ["PlainRover"]

POSE_LIFETIME_S: Final = 2.0
ROWS: Final = 3


class PlainRover:
    """One rover. `folder` has its hardware and its model, and `send` gives a message to all others."""

    def __init__(self, name: str, folder: Path, send: Callable[[bytes], None]) -> None:
        self._name, self._send = name, send
        self._hardware, self._model = load("hardware", folder).Rover(name), load_model(folder)
        self._poses: dict[str, dict[str, Any]] = {}
        self._samples: dict[str, complex] = {}
        self._finished: set[str] = set()
        self.claim: str | None = None
        self._claimed_s, self._has_arrived = 0.0, False

    def receive(self, payload: bytes) -> None:
        """Merge a rover's message."""
        message = json.loads(payload)
        self._poses[message["name"]] = message
        self._finished.update(message["finished"])
        found = {name: complex(*place) for name, place in message["found"].items()}
        samples = (self._samples | found).items()
        self._samples = {name: place for name, place in samples if name not in self._finished}

    def step(self, now_s: float) -> None:
        """Read the sensors, tell the others, run the model and drive."""
        seen, pose = self._hardware.visible_samples(), self._hardware.pose()
        pose |= {
            "name": self._name,
            "at_s": now_s,
            "claim": self.claim,
            "claimed_s": self._claimed_s,
        }
        pose["found"] = {name: seen[name] for name in seen.keys() - self._samples.keys()}
        pose["finished"] = [self.claim] if self._has_arrived and self.claim not in seen else []
        payload = json.dumps(pose).encode()
        self._send(payload)
        self.receive(payload)
        names, inputs = self._inputs(pose, now_s)
        command, choice, arrived = self._model.run(None, inputs)
        self._hardware.drive(*command[0].tolist())
        claim = names[choice.item()] if names else None
        if claim != self.claim:
            self.claim, self._claimed_s = claim, now_s
        self._has_arrived = bool(arrived.item())

    def _inputs(self, own: dict[str, Any], now_s: float) -> tuple[list[str], dict[str, Any]]:
        """Return the names of the nearest free samples, and the model's inputs."""
        place, to_own = complex(own["x_m"], own["y_m"]), cmath.rect(1, -own["heading_rad"])
        poses = [each for each in self._poses.values() if now_s - each["at_s"] < POSE_LIFETIME_S]
        poses.sort(key=lambda each: (each["claimed_s"], each["name"]), reverse=True)
        holders = {each["claim"]: each["name"] for each in poses}
        free = [name for name in self._samples if holders.get(name, self._name) == self._name]
        names = sorted(free, key=lambda name: abs(self._samples[name] - place))[:ROWS]
        samples, rovers = np.zeros((1, ROWS, 4), np.float32), np.zeros((1, ROWS, 5), np.float32)
        for row, name in enumerate(names):
            at = (self._samples[name] - place) * to_own
            samples[0, row] = at.real, at.imag, name in holders, 1
        others = []
        for each in poses:
            velocity = complex(each["vx_mps"], each["vy_mps"])
            at = complex(each["x_m"], each["y_m"]) + velocity * (now_s - each["at_s"]) - place
            if each["name"] != self._name:
                others.append((at * to_own, velocity * to_own))
        for row, (at, velocity) in enumerate(sorted(others, key=lambda each: abs(each[0]))[:ROWS]):
            rovers[0, row] = at.real, at.imag, velocity.real, velocity.imag, 1
        pose = np.array([[own["x_m"], own["y_m"], own["heading_rad"]]], np.float32)
        return names, {"samples": samples, "rovers": rovers, "pose": pose}
