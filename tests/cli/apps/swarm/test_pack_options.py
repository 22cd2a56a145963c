"""What a version's file, such as `drive-1.toml`, says about how the version is packed."""

import inspect

import numpy as np
import pytest

from flockmq.cli.apps.swarm.folder import SwarmFolder
from flockmq.cli.apps.swarm.pack_options import PackOptions
from flockmq.cli.apps.swarm.template import create_swarm
from flockmq.cli.commands.model.app import pack
from flockmq.cli.commands.model.swarm_packing import pack_version
from flockmq.testing import LocalSwarm
from flockmq_agent.contract.errors import AgentError
from flockmq_agent.models.packages.package import read_package
from tests.agent.inference import model_kinds as kinds
from tools.tflite_builder import Builder

SCALING = "mean = 0\ndeviation = 255\n"
FIRST, LAST = (1, 3, 6, 8), (1, 6, 8, 3)


@pytest.fixture
def folder(tmp_path):
    create_swarm(tmp_path / "farm", "farm", 1)
    return tmp_path / "farm"


def colour_means(shape, dtype=np.float32, quantised=None, *, is_open=False):
    """Return a TFLite file that gives the mean of each colour."""
    graph, sides = Builder(), (2, 3) if shape == FIRST else (1, 2)
    x = graph.tensor("input", shape, dtype, quantised=quantised)
    y = graph.tensor("scores", (1, 3), dtype, quantised=quantised)
    if is_open:
        graph.tensors[x].shapeSignature = [-1 if at in sides else n for at, n in enumerate(shape)]
    axes = graph.tensor("axes", (2,), np.int32, data=np.array(sides))
    graph.operator(kinds.OPERATOR.MEAN, [x, axes], [y])
    return graph.finish([x], [y])


def save_pilot(folder, model, options):
    for file in (*folder.glob("drive-*"), folder / "cases.toml"):
        file.unlink()
    settings = (folder / "rover.toml").read_text().partition("[model]")[0]
    model_table = '[model]\nname = "drive"\ninputs.input = { pictures = "front" }\n'
    (folder / "rover.toml").write_text(settings + model_table)
    (folder / "agent.py").write_text("import time\ntime.sleep(600)")
    (folder / f"drive-1.{'tflite' if b'TFL3' in model[:8] else 'onnx'}").write_bytes(model)
    (folder / "drive-1.toml").write_text(options)


def packed(folder, version="1"):
    models = SwarmFolder(folder).models()
    pack_version(models, models.find(version), folder.parent / "package")
    return read_package(folder.parent / "package").draft


def test_every_option_of_model_pack_is_a_key_with_the_same_default():
    options = inspect.signature(pack).parameters
    from_the_folder = {"files", "name", "version", "out", "json"}
    assert set(PackOptions.__struct_fields__) == options.keys() - from_the_folder
    for key in set(PackOptions.__struct_fields__) - {"task"}:
        assert (getattr(PackOptions(), key) or None) == (options[key].default or None)


@pytest.mark.long
@pytest.mark.parametrize(
    ("model", "options"),
    [
        (colour_means(LAST), SCALING + "size = [8, 6]"),
        (colour_means(FIRST, np.int8, (1 / 255, -128)), "deviation = [255, 255, 255.0]"),
        (colour_means(LAST, np.uint8, (2 / 255, 0)), 'deviation = "255"'),
        (colour_means(LAST, is_open=True), SCALING + "size = [16, 12]"),
        (kinds.colour_means([1, None, None, 3], [1, 2]), SCALING + "size = [16, 12]"),
    ],
    ids=["float", "int8, channels first", "uint8", "open TFLite", "open ONNX, channels last"],
)
async def test_rover_scales_its_pictures_as_the_file_says(folder, model, options):
    cv2 = pytest.importorskip("cv2")
    png = cv2.imencode(".png", np.full((20, 30, 3), (51, 102, 204), np.uint8))[1].tobytes()
    save_pilot(folder, model, options)
    async with LocalSwarm(folder, devices=1) as swarm:
        await swarm.publish_model(1)
        async with swarm.device("r1").messages("flock/v1/+/inference/r1/drive") as results:
            await swarm.device("r1").publish("front", png)
            result = (await anext(results)).json()
    assert result["outputs"]["scores"] == [pytest.approx([0.8, 0.4, 0.2], abs=0.01)]


def test_picture_of_floats_is_refused_until_the_file_says_how_to_scale_it(folder):
    save_pilot(folder, colour_means(LAST), "")
    with pytest.raises(AgentError, match=r"specify in drive-1\.toml .* deviation = 255"):
        packed(folder)
    (folder / "drive-1.toml").write_text("mean = 0\ndeviaton = 255")
    with pytest.raises(AgentError, match='did you mean "deviation"'):
        packed(folder)
    (folder / "drive-1.toml").write_text(SCALING + "size = [9, 9]\nlatency-factor = 0")
    draft = packed(folder)
    assert (draft.options.pixels, draft.rollout.latency_factor_max) == (((0,), (255,)), 0)


def test_file_sets_the_channel_order_and_needs_a_deviation_for_its_mean(folder, capsys):
    save_pilot(folder, colour_means(LAST), SCALING + 'channels = "bgr"')
    assert packed(folder).options.channels == "bgr"
    assert "warning" not in capsys.readouterr().out
    (folder / "drive-1.toml").write_text("mean = 0")
    with pytest.raises(AgentError, match="mean is set without deviation"):
        packed(folder)
    (folder / "drive-1.toml").write_text(SCALING + 'channels = "brg"')
    with pytest.raises(AgentError, match=r"channels brg .* rgb or bgr; .* keys of drive-1\.toml"):
        packed(folder)


def test_scaling_that_erases_a_quantised_picture_is_refused(folder):
    save_pilot(folder, colour_means(LAST, np.int8, (1, -128)), SCALING)
    with pytest.raises(AgentError, match=r"almost the same number.* from 0 to 255"):
        packed(folder)
    (folder / "drive-1.toml").write_text("deviation = 1")
    assert packed(folder).options.pixels == ((0,), (1,))


def test_pilot_that_scales_its_bytes_itself_keeps_getting_them(folder, capsys):
    save_pilot(folder, colour_means(LAST, np.uint8, (1, 0)), SCALING + "size = [9, 9]")
    assert packed(folder).options.pixels is None
    printed = capsys.readouterr().out
    assert "mean and deviation in drive-1.toml are not used" in printed
    assert "size is not used, since drive-1 takes only [8, 6]" in printed


def test_version_that_fails_the_cases_which_its_file_names_is_refused(folder):
    cases = (folder / "cases.toml").read_text()
    (folder / "strict.toml").write_text(cases.replace("speed", "sped"))
    (folder / "drive-1.toml").write_text('cases = "strict.toml"')
    with pytest.raises(AgentError, match="sped"):
        packed(folder)


def test_file_of_no_version_is_named(folder):
    strays = ["Drive_1.toml", "drive-1.toml.txt", "drive-3.toml", "drive.toml", "pilot-1.toml"]
    for name in (*strays, "drive-1.toml", "cases-2.toml", "pyproject.toml", "drivers.toml"):
        (folder / name).touch()
    assert [warning.split()[0] for warning in SwarmFolder(folder).models().misnamed()] == strays


def test_file_sets_the_ranges_as_a_string_or_a_list(folder):
    save_pilot(folder, colour_means(LAST), "")
    for value in '"scores=0:0.5"', '["scores=0:0.5"]':
        (folder / "drive-1.toml").write_text(f"{SCALING}range = {value}")
        assert packed(folder).results[0].bounds == ((0, 0.5),)
    (folder / "drive-1.toml").write_text(SCALING + 'range = "speed=0:1"')
    with pytest.raises(AgentError, match=r"^range speed: .* keys of drive-1\.toml"):
        packed(folder)


@pytest.mark.parametrize(
    ("second", "bounds"),
    [
        ("", ((0, 0.5),)),
        ('range = "scores=0:1"', ((0, 1),)),
        ('range = "none"', ()),
        ("range = []", ()),
    ],
)
def test_version_keeps_the_ranges_of_the_nearest_lower_one(folder, second, bounds):
    save_pilot(folder, colour_means(LAST), f'{SCALING}range = "scores=0:0.5"')
    for version, options in (2, second), (10, ""):
        (folder / f"drive-{version}.tflite").write_bytes(colour_means(LAST))
        (folder / f"drive-{version}.toml").write_text(SCALING + options)
    assert packed(folder, "10").results[0].bounds == bounds


def test_template_is_packed_without_needless_notes(folder, capsys):
    packed(folder)
    assert "note:" not in capsys.readouterr().out
