"""What commands show on a terminal while they take long."""

import asyncio
from types import SimpleNamespace

import pytest

from flockmq.cli.commands.messages.recording import HEADER
from flockmq.cli.output import progress
from tests.agent.models.devices import one
from tests.agent.models.follow import good
from tests.support.program import output_of


@pytest.fixture
def shown(monkeypatch):
    """Pretend that there is a terminal. Returns the last text and completed fraction of each progress line."""
    lines = []

    def line(describe, stream):
        return SimpleNamespace(show=lambda: None, remove=lambda: lines.append(describe()))

    monkeypatch.setattr(
        progress, "sys", SimpleNamespace(stderr=SimpleNamespace(isatty=lambda: True))
    )
    monkeypatch.setattr(progress, "_Line", line)
    return lines


@pytest.mark.slow
async def test_publishing_a_model_shows_the_upload_and_the_rollout(tmp_path, shown):
    good(tmp_path / "models")
    async with one(tmp_path) as (_, at):
        package = tmp_path / "models" / "occupancy-1"
        publish = ("model", "publish", package, "-p", at.port, "--wait-for", 1)
        await asyncio.to_thread(output_of, *publish)
    assert [share for text, share in shown if text.startswith("uploading to a: ")] == [1.0]
    assert ("occupancy: 1 of 1 devices run it", 1) in shown


async def test_replay_shows_how_much_of_the_recording_is_read(tmp_path, shown):
    line = b'{"at_ms":1,"topic":"a","payload":"x","qos":1,"retained":false}\n'
    (tmp_path / "two.jsonl").write_bytes(HEADER + b"\n" + 2 * line)
    async with one(tmp_path, follows=None) as (_, at):
        await asyncio.to_thread(
            output_of, "messages", "replay", tmp_path / "two.jsonl", "-p", at.port
        )
    assert ("2 messages", 1.0) in shown
