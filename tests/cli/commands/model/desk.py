"""Writes recordings by hand, and tries models on them."""

import json

import msgspec

from flockmq.cli.commands.messages.recording import HEADER
from flockmq.cli.output.message_line import MessageLine
from tests.agent.models.follow import DENSE, OTHER, good
from tests.agent.world.world_inputs import SITE, WALL_MS
from tests.support.program import run_cli


class Desk:
    """A folder with two versions, a device.toml and a recording."""

    def __init__(self, folder):
        self.folder = folder
        good(folder, "1", DENSE)
        good(folder, "2", OTHER)

    def configure(self, inputs, site=SITE):
        floor = '[floor]\nframe = "hall"\npose = "pose"'
        text = (
            f'device = "robot"\nsite = "{site}"\n{floor}\n[model]\nname = "occupancy"\n{inputs}\n'
        )
        (self.folder / "device.toml").write_text(text)

    def record(self, *messages):
        """Write a recording of (milliseconds, topic, payload), with a further True for a retained message."""
        lines = [
            msgspec.json.encode(MessageLine(WALL_MS + at_ms, topic, payload, 0, any(retained)))
            for at_ms, topic, payload, *retained in messages
        ]
        (self.folder / "recording").write_bytes(b"\n".join([HEADER, *lines, b""]))

    def run(self, *options):
        return run_cli("model", "try", "occupancy-1", "recording", *options, cwd=self.folder)

    def runs(self):
        """Return each run of version 1."""
        result = self.run("--out", "runs")
        assert result.code == 0, result.err
        return [json.loads(line) for line in (self.folder / "runs").read_text().splitlines()]


def at(at_ms, message):
    return at_ms, message.topic, message.payload.decode()
