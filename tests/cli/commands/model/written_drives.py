"""Writes recordings of a car by hand, and runs `flockmq model try` on them."""

import json
from base64 import b64encode

import numpy as np

from tests.agent.inference.workbench import MODEL, Workbench
from tests.support.program import run_cli

START_MS = 1_800_000_000_000
SPEED = 'inputs.x = "sensor/pi/wheel/speed"'
CAMERA = "inputs.input = { camera = 0 }"
COMMAND = "--label", "command=sensor/{device}/stick/command"


def message(at_ms, topic, payload, **more):
    line = {"at_ms": START_MS + at_ms, "topic": topic, "payload": json.dumps(payload)}
    return line | {"qos": 0, "retained": False} | more


def stick(at_ms, command, device="pi"):
    return message(at_ms, f"flock/v1/home/sensor/{device}/stick", {"command": command})


def wheel(at_ms, speed=1):
    """Return a reading that runs the model of SPEED."""
    return message(at_ms, "flock/v1/home/sensor/pi/wheel", {"speed": speed})


def frame(at_ms, file):
    line = message(at_ms, "local/flockmq/picture", "", encoding="base64")
    return line | {"payload": b64encode(file).decode()}


def gap(from_ms, to_ms):
    mark = {"from_ms": START_MS + from_ms, "why": "the connection broke"}
    return message(to_ms, "local/flockmq/gap", mark)


class Garage(Workbench):
    """A folder with a device.toml, recordings and versions."""

    def configure(self, inputs, top=""):
        (self.folder / "rover.toml").write_text(MODEL + inputs)
        (self.folder / "device.toml").write_text(f'device = "pi"\n{top or MODEL + inputs}')

    def record(self, name, *messages, **header):
        """Write a recording, with the header of release 0.14.0 unless further fields are given. Return its text."""
        header = {"format": "flockmq recording", "version": 1} | header
        lines = [header, *sorted(messages, key=lambda line: line["at_ms"])]
        text = "".join(json.dumps(line, separators=(",", ":")) + "\n" for line in lines)
        (self.folder / name).write_text(text)
        return text

    def run(self, *words):
        return run_cli("model", "try", *words, cwd=self.folder)

    def arrays(self, *words):
        """Return the arrays of a successful command, and its output."""
        (self.folder / "out.npz").unlink(missing_ok=True)
        result = self.run(*words, "--out", "out.npz")
        assert result.code == 0, result.err
        with np.load(self.folder / "out.npz", allow_pickle=False) as file:
            return dict(file), result.out

    def lines(self, *words):
        (self.folder / "out.jsonl").unlink(missing_ok=True)
        result = self.run(*words, "--out", "out.jsonl")
        assert result.code == 0, result.err
        return [json.loads(line) for line in (self.folder / "out.jsonl").read_text().splitlines()]

    def files(self):
        return {path.name for path in self.folder.iterdir()}
