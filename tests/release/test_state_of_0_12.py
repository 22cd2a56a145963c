"""Whole devices go on from the files and folders that release 0.12.0 left after `kill -9`.

- `pi` had reported a cart for ten minutes and a hole for an hour, half an hour before virtual time begins. It then lost
  power, booted without the time, stored the true ends of both, and put the job `plan`.
- `waiting` had the job `old`, 5 loads, and the tasks `dig` and `survey`, all dated an hour ahead. After a reboot with
  the right time, four operations waited: clear the jobs, put the job `new`, set the loads to 0, and remove `dig`.
- At `near`, `desk` had set the speed to 2 and then to 3, against which `fitter` has lost with 9. `desk` had also
  published `drive-1`, whose first output is random. That was twelve days before virtual time begins.
- `my-swarm` is from `flockmq swarm new`, and `board.toml` names it.
"""

import asyncio
from hashlib import sha256

import pytest

import flockmq
from bench.common.archives import unpack
from flockmq.models.packing.builder import check_sample
from flockmq_agent.core.signed_documents.history import ManifestHistory
from flockmq_agent.core.signed_documents.own_documents import last_published
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.models.packages.package import read_package
from tests.broker.node.machine_clocks import MachineClocks
from tests.support.paths import DATA


@pytest.fixture
def folders(tmp_path):
    unpack((DATA / "release-0.12.0" / "folders.tar.gz").read_bytes(), tmp_path)
    for key in tmp_path.glob("identity-*/*.*"):
        key.chmod(0o600)
    return tmp_path


async def merged(device, name):
    """Return a merged value as a new subscriber gets it, once the device has stopped waiting for neighbours."""
    await asyncio.sleep(10)
    return (await anext(device.messages(f"local/flockmq/{name}"))).json()


@pytest.mark.virtual_time
async def test_obstacle_ends_once_its_true_end_is_known_to_have_passed(folders):
    async def shown(rover):
        return {obstacle["id"] for obstacle in await merged(rover, "obstacles")}

    with pytest.MonkeyPatch.context() as patches:
        clocks = MachineClocks(patches)
        clocks.skew_s, clocks.is_synchronised, clocks.has_battery = -1_700, False, False
        async with flockmq.Device(folders / "pi.toml") as rover:
            assert await shown(rover) == {"cart", "hole"}
            clocks.skew_s, clocks.is_synchronised = 0, True
            assert await shown(rover) == {"hole"}
            assert rover.records("jobs") == {"plan": "survey"}


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_waiting_operations_undo_what_they_had_seen_although_its_date_is_later(folders):
    async with flockmq.Device(folders / "waiting.toml") as rover:
        assert await merged(rover, "set/tasks") == ["survey"]
        assert await merged(rover, "count/loads") == 0
        assert rover.records("jobs") == {"new": {"state": "open"}}


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_setting_and_the_report_of_a_lost_one_are_restored(folders):
    async with flockmq.Device(folders / "near.toml") as rover:
        await asyncio.sleep(10)
        assert rover.setting("speed") == 3
        problems = [problem["what"] for problem in rover.report()["problems"]]
        assert "speed = 9 from fitter lost a conflict with 3 from desk" in problems


def test_operator_remembers_the_last_setting(folders):
    document = last_published(folders / "identity-desk", "flock/v1/town/setting/speed")
    assert document.version.counter == 2


def test_history_has_the_digest_of_each_version(folders):
    history = ManifestHistory(folders / "state/near/manifests.json", lambda _: False)
    (version,) = history.past()["drive"]
    assert version.file == sha256((folders / "drive-1/drive.onnx").read_bytes()).hexdigest()


@pytest.mark.slow
def test_random_output_passes_the_packed_sample(folders):
    pytest.importorskip("onnxruntime")
    package = read_package(folders / "drive-1")
    assert package.draft.sample.random_spans == ((0, 4),)
    check_sample(package.draft, Kind.ONNX, (folders / "drive-1/drive.onnx").read_bytes(), "drive")


def test_board_takes_its_settings_from_a_new_swarm_folder(folders):
    config = flockmq.load_config(folders / "board.toml")
    assert (config.model.name, config.agent.restart_after_s) == ("drive", 10)
