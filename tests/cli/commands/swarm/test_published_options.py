"""A version keeps the labels, the format and the size that it was published with, and edits of them are named."""

import asyncio
import shutil

import pytest

from flockmq.cli.apps.swarm.edits import EditWatcher
from flockmq.cli.apps.swarm.folder import SwarmFolder
from flockmq.cli.apps.swarm.template import create_swarm
from flockmq.cli.apps.swarm.version_edits import VersionEdits
from flockmq.cli.commands.swarm.compared_versions import FleetVersions
from flockmq.testing import LocalFleet
from flockmq_agent.models.manifest import VersionRecord, read_manifest
from flockmq_broker.api.security import manifest_in, read_envelope
from tests.features.cameras.detection_graphs import GRAPHS
from tests.features.cameras.scripted import DETECTOR
from tests.project.docs.pages import append
from tests.support.program import run_cli

CAMERA = '[[sensor]]\nname = "front"\nsource = 0\ndetector = "detect"\nlabels = "labels.txt"\n'


@pytest.fixture
def folder(tmp_path):
    create_swarm(folder := tmp_path / "farm", "farm", 1)
    append(folder / "rover.toml", CAMERA)
    (folder / "labels.txt").write_text("person\ncar\n")
    for version in (1, 2):
        shutil.copy(DETECTOR, folder / f"detect-{version}.tflite")
    return folder


class Operator:
    """Publishes from a folder, at a device that runs its models."""

    def __init__(self, folder, device):
        self._folder, self._device = folder, device

    async def publish(self, *version):
        at = "-p", self._device.port, "--wait-for", 1, "--latency-factor", 0
        done = await asyncio.to_thread(run_cli, "swarm", "publish", self._folder, *version, *at)
        assert done.code == 0, done
        return " ".join(done.out.split())

    def current(self, model="detect"):
        ((_, payload, _),) = self._device.node.ingress.retained_matching(
            f"flock/v1/+/model/{model}"
        )
        return read_manifest(manifest_in(read_envelope(payload)))


@pytest.fixture
async def operator(folder):
    async with LocalFleet(site="farm") as fleet:
        tables = {
            "share": {"models": ["detect"], "unsigned": True},
            "model": {
                "name": "drive",
                "unsigned": True,
                "inputs": SwarmFolder(folder).settings()["model"]["inputs"],
            },
            "floor": {"pose": [0, 0, 0]},
        }
        yield Operator(folder, await fleet.add_device({"device": "r1", **tables}))


@pytest.mark.long
async def test_edited_labels_are_named_and_do_not_change_an_earlier_version(folder, operator):
    await operator.publish("detect-1")
    assert "folder now gives" not in await operator.publish()
    (folder / "labels.txt").write_text("human\ncar\n")
    said = await operator.publish()
    assert (
        "detect-1 runs as it was published, although the folder now gives it other labels" in said
    )
    assert "under a new number" in said

    await operator.publish("detect-2")
    (folder / "labels.txt").write_text("man\ncar\n")
    assert "version 2 now has other labels" in await operator.publish("detect-2")
    assert operator.current().detection.labels == ("man", "car")

    for repeats in range(3):  # a user repeats the command if a rover was slow to follow
        assert "detect-1 is restored as it ran before" in await operator.publish("detect-1")
        assert operator.current().detection.labels == ("person", "car")
        assert repeats or operator.current().has_consent


@pytest.mark.slow
async def test_earlier_version_of_which_only_the_file_is_known_may_get_another(
    folder, operator, monkeypatch
):
    known = VersionRecord(version="1", file="0" * 16, usage="")
    monkeypatch.setattr(FleetVersions, "earlier", lambda *_: known)
    assert "as it ran" not in await operator.publish("detect-1")


@pytest.mark.slow
async def test_camera_that_was_edited_for_another_format_does_not_block_the_way_back(
    folder, operator
):
    await operator.publish("detect-1")
    (folder / "detect-3.onnx").write_bytes(GRAPHS["yolo"]())
    (folder / "labels.txt").write_text("person\ncar\ndog\n")
    append(folder / "rover.toml", 'format = "yolo"')
    await operator.publish("detect-3")
    assert not operator.current().own_keys
    assert "is restored as it ran before" in await operator.publish("detect-1")
    assert operator.current().detection.format == "ssd"

    (folder / "detect-2.toml").write_text('format = "ssd"')
    await operator.publish("detect-2")
    assert operator.current().own_keys == ("format",)


@pytest.mark.slow
async def test_cases_of_a_later_version_do_not_block_the_way_back(folder, operator):
    await operator.publish("1")
    passed = operator.current("drive").cases
    await operator.publish("2")
    (folder / "cases.toml").write_text(
        (folder / "cases.toml").read_text().replace("rock_m", "new_input")
    )
    assert "drive-1 is restored as it ran before" in await operator.publish("1")
    assert operator.current("drive").cases == passed != ()


@pytest.mark.parametrize(
    ("file", "text", "edited"),
    [
        ("labels.txt", "car\nperson\n", "labels"),
        ("own.txt", "dog\ncat\n", "labels"),
        (
            "detect-1.toml",
            'labels = "own.txt"\nformat = "yolo"\nsize = [64, 64]',
            "format and size",
        ),
        ("detect-1.toml", 'labels = "own.txt"  # checked', ""),
        ("detect-1.toml", "labels = ", ""),
        ("detect-2.toml", 'format = "yolo"', ""),
    ],
)
def test_edit_is_named_once_if_it_concerns_a_running_version(folder, file, text, edited):
    (folder / "own.txt").write_text("cat\ndog\n")
    (folder / "detect-1.toml").write_text('labels = "own.txt"')
    edits, models, running = VersionEdits(), SwarmFolder(folder).models(), [("detect", "1")]
    assert edits.describe(models, running) == []
    (folder / file).write_text(text)
    named = [sentence.partition(",")[0] for sentence in edits.describe(models, running)]
    assert named == [f"the edit of {edited} does not affect version 1 of detect"] * bool(edited)
    assert edits.describe(models, running) == []


@pytest.mark.virtual_time
async def test_labels_that_only_a_version_names_are_watched_and_restart_nothing(folder):
    watcher = EditWatcher(folder, {})
    for name in ("old.txt", "kept.txt", "own.txt"):
        (folder / name).write_text("cat")
    watcher.watch_labels({folder / "old.txt"})
    watcher.watch_labels({folder / "kept.txt", folder / "own.txt"})
    (folder / "own.txt").write_text("cat\ndog")
    assert await watcher.next_edit() == ([folder / "own.txt"], False, False)
