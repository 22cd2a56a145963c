"""Results with classes, pictures as inputs, and what `pack` says about options that do not suit a model."""

import json
from types import SimpleNamespace

import msgspec
import numpy as np
import pytest

from flockmq.cli.commands.model.model_options import describe_model_options
from flockmq.models.packing.builder import check_sample
from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.core.interfaces.backend import TensorInfo
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.engine.model_options import AS_DECLARED
from flockmq_agent.models.cases import Case, Expectation
from flockmq_agent.models.manifest import Detection
from flockmq_agent.models.packages.package import read_package
from flockmq_agent.models.rollout.trial import sample_features
from flockmq_agent.world.views.fields import value_at
from tests.agent.inference import model_kinds as kinds
from tests.agent.inference.workbench import MODEL
from tests.support.waiting import until

TABLE = f'{MODEL}inputs.x = "sensor/pi/s/x"\n'
BIRDS = kinds.linear([np.arange(6522)])


@pytest.mark.slow
async def test_labels_turn_an_output_that_is_too_large_into_the_best_classes(workbench):
    rule = '[[rule]]\nname = "r"\nwhen = "inference/pi/m/classes.bird no. 7"\nabove = 9'
    draft, printed = workbench.pack(BIRDS)
    assert "scores is too large to be published: it has 6,522 values" in printed
    async with workbench.device(TABLE + rule) as pi:
        await pi.publish(draft)
        await pi.ask({"x": 1})
        assert "scores is too large" in pi.problems and "--labels" in pi.problems
        assert "rule r reads classes.bird no. 7, which model m does not give" in pi.problems
        await pi.publish(workbench.version(BIRDS, labels=[f"bird no. {n}" for n in range(6522)]))
        result = await pi.ask({"x": 1})
        assert result["best"] == "bird no. 6521" and "outputs" not in result
        assert list(result["classes"].values()) == [6521, 6520, 6519, 6518, 6517, 7]
        assert value_at(pi.device.world.result("pi", "m").message, "classes.bird no. 8") == 0
        assert not pi.problems


@pytest.mark.slow
@pytest.mark.parametrize(
    ("model", "options", "expected"),
    [
        (kinds.tflite_colour_means(), "", [72 / 128, -28 / 128, -78 / 128]),
        (kinds.colour_means([1, 3, 4, 6], [2, 3]), "--mean 100,50,0 --deviation 50", [2, 1, 1]),
        (kinds.colour_means([1, 4, 6, 1], [1, 2]), "--deviation 2", [62]),
    ],
    ids=["bytes", "channels first", "grey"],
)
async def test_pictures_on_a_topic_are_scaled_as_the_package_says(
    workbench, model, options, expected
):
    cv2 = pytest.importorskip("cv2")
    png = cv2.imencode(".png", np.full((20, 30, 3), (50, 100, 200), np.uint8))[1].tobytes()
    async with workbench.device(
        f'{MODEL}queue = 4\ninputs.input = {{ pictures = "door/+" }}'
    ) as pi:
        assert not await pi.publish(workbench.version(model, options))
        unscaled = workbench.version(kinds.colour_means([1, 3, 4, 6], [2, 3]))
        assert "pack it with --mean" in await pi.publish(unscaled)
        huge = png[:16] + (5000).to_bytes(4) * 2 + png[24:]
        for data, reason in [
            (b"{}", "not a JPEG or PNG"),
            (png[:40], "damaged"),
            (huge, "25,000,000 pixels"),
        ]:
            await pi.device.node.publish("door/photo", png)
            assert (await pi.results(1))[0]["outputs"]["scores"] == [pytest.approx(expected)]
            await pi.device.node.publish("door/photo", data)
            await until(lambda reason=reason: reason in pi.worker["last_failure"], reason)


@pytest.mark.slow
async def test_bytes_in_a_reading_for_a_quantised_model_are_a_problem(workbench):
    async with workbench.device(TABLE) as pi:
        await pi.publish(workbench.version(kinds.tflite_quadrupling("uint8", (1 / 128, 128))))
        await pi.ask({"x": [10, 60, 128, 200]})
        assert "from 10 to 200, but the model takes real numbers from -1 to 0.992" in pi.problems
        await pi.ask({"x": [0.1, 0, -1, 7.5]})
        assert not pi.problems


@pytest.mark.parametrize(
    ("model", "options", "labels", "cause"),
    [
        (
            "two_layers",
            "",
            "abc",
            "has 3 labels, but no output has that many scores: the model gives y (1, 20)",
        ),
        ("tflite_colour_means", "", "ab", "if its first class is the background"),
        (
            "voice_detector",
            "--state output=state",
            "",
            "output is (1, 1) float32, so it cannot be fed back",
        ),
        ("voice_detector", "--state state=stateN", "", "has no numeric input named stateN"),
        ("voice_detector", "--state stateN", "", "write OUTPUT=INPUT"),
        ("voice_detector", "--constant sr=0.5", "", "sr of type int64, which cannot hold 0.5"),
        ("two_layers", "--state keep", "", "has no internal state"),
        ("filtering", "", "", "add --length"),
        ("lstm", "--length 9", "", "has no input of variable length"),
        ("tflite_colour_softmax", "--softmax", "", "are probabilities already; remove --softmax"),
        ("joining", "--softmax", "", "add --labels, which selects that output"),
        ("accumulator", "", "ab", "keep only that name"),
        (
            "tflite_flex",
            "",
            "",
            "needs the Flex operator Erf of TensorFlow; convert the model without",
        ),
        ("two_layers", "--mean 1 --deviation 1", "", "are for images"),
        ("tflite_colour_means", "--mean 127,5", "", "has 2 numbers"),
        ("tflite_colour_means", "--deviation 0.229", "", "by 255"),
    ],
)
def test_pack_names_the_cause(workbench, model, options, labels, cause):
    draft, printed = workbench.pack(getattr(kinds, model)(), options, labels)
    assert draft is None
    assert cause in printed


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("model", "options", "warns"),
    [
        (kinds.doubling(kinds.FLOAT, (1, 3)), "--high 0.1", True),
        (kinds.doubling(kinds.FLOAT, (1, 3)), "--softmax", False),
        (kinds.tflite_colour_softmax(), "", False),
    ],
    ids=["logits", "with a softmax", "probabilities"],
)
def test_pack_warns_of_logits_even_if_the_sample_hides_them(workbench, model, options, warns):
    draft, printed = workbench.pack(model, options, "abc")
    assert draft
    assert ("add --softmax" in printed) == warns


@pytest.mark.slow
async def test_single_logit_gets_a_sigmoid_and_is_the_best_only_from_a_half(workbench):
    async with workbench.device(TABLE) as pi:
        await pi.publish(workbench.version(kinds.linear([[1]]), "--softmax", ["leak"]))
        low, high = [await pi.ask({"x": each}) for each in (-2, 2)]
        assert (low["best"], low["classes"]) == ("", {"leak": pytest.approx(0.1192029)})
        assert (high["best"], high["classes"]) == ("leak", {"leak": pytest.approx(0.8807971)})


@pytest.mark.slow
async def test_sixteen_bits_in_a_package_of_release_0_8_0_stay_integers(workbench):
    """That release declared the integers, and had them in the sample."""
    model, replace = kinds.tflite_sigmoid_16(), msgspec.structs.replace
    draft = workbench.version(model)
    sample = replace(draft.sample, low=-20_000, high=20_000)
    y = kinds.bare(model)({"x": np.int16(np.rint(sample_features(sample, (1, 4))))})["y"]
    forms = [
        (replace(each[0], dtype="int16"),) for each in (draft.tensors.inputs, draft.tensors.outputs)
    ]
    earlier = replace(
        draft,
        declared=msgspec.UNSET,
        cases=(
            Case(
                name="one",
                inputs={"x": [4096] * 4},
                expect=(Expectation(output="y", min=23_900, max=24_000),),
            ),
        ),
        tensors=replace(draft.tensors, inputs=forms[0], outputs=forms[1]),
        sample=replace(sample, expected=tuple((y[0] * 32768).tolist()), tolerance=1),
    )
    assert "off by 0;" in check_sample(earlier, Kind.TFLITE, model, "it")
    rule = '[[rule]]\nname = "loud"\nwhen = "inference/pi/m/forecast.0"\nabove = 30000'
    async with workbench.device(TABLE + rule) as pi:
        assert not await pi.publish(earlier)
        result = await pi.ask({"x": [400, 12_000, 0, 0]})
        assert result["outputs"]["y"] == [[17_182, 31_104, 16_384, 16_384]]

        later, printed = workbench.pack(model)
        assert "y is quantised: results have real numbers from -1 to 1, not int16" in printed
        assert "rule loud reads forecast.0, which was an integer" in await pi.publish(later)
        await workbench.upload(later, pi, "--replace-cases --ignore-readers --wait-for 1")
        result = await pi.ask({"x": [-4, 0, 1, 4]})
        assert result["outputs"]["y"] == [pytest.approx([0.018, 0.5, 0.731, 0.982], abs=1e-3)]
        assert not pi.problems


def test_marker_in_a_stored_package_is_skipped(workbench):
    workbench.version(kinds.lstm())
    folder = workbench.folder / "m-1"
    draft, listed = read_package(folder).draft, json.loads((folder / "package.json").read_text())
    listed["draft"]["variants"].insert(0, {"kind": "this version needs flockmq 0.8.0"})
    (folder / "package.json").write_text(json.dumps(listed))
    assert read_package(folder).draft == draft


async def test_second_model_is_refused_with_the_limit(workbench):
    with pytest.raises(ConfigError, match=r"only one, so write \[model\] once"):
        async with workbench.device('[["model"]]\nname = "m"'):
            pass


def test_pack_names_the_output_of_a_detector_that_is_too_large_for_a_result():
    draft = SimpleNamespace(detection=Detection(format="yolo"), options=AS_DECLARED)
    backend = SimpleNamespace(outputs=[TensorInfo((1, 84, 8400), "float32", name="output0")])
    (note,) = describe_model_options(draft, backend)
    assert "output0 is too large to be published, with 705,600 values" in note
