"""Teachers and experts whose packages differ from the caller's in size, scaling and classes."""

import asyncio

import numpy as np
import pytest
from onnx.helper import make_node

from flockmq.features.offloading.other_models import question
from flockmq.features.offloading.scheduling import worker_selection
from flockmq.features.offloading.serving import served_model
from flockmq.features.offloading.wire.messages import InferenceAnswer, InferenceRequest
from flockmq.features.offloading.wire.tensors import WireTensorInfo, join, split
from flockmq_agent.inference.consumer_check.part import ConsumerCheckPart
from tests.agent.inference import model_kinds as kinds
from tests.features.offloading.classifiers import (
    CAMERA,
    COLOURS,
    SIGNED,
    TOPIC,
    asking,
    camera_and_gateway,
    classifier,
    classify,
    photo,
    student,
    teacher,
)
from tests.features.offloading.fleet import runner, shown
from tests.support.waiting import until

pytestmark = pytest.mark.slow
ALWAYS = asking('teacher = "large"\nteacher_share = 1')


def rule(read, name="r"):
    return f'[[rule]]\nname = "{name}"\nwhen = "inference/camera/m/classes.{read}"\nabove = 0.5\n'


def requests_at(gateway):
    """Return a list that gets the header and the size of each request to a device."""
    seen, serve = [], runner(gateway.device)._serve

    def noting(call):
        request, data = split(call.payload, InferenceRequest)
        seen.append((request, len(data)))
        return serve(call)

    gateway.device._inference.calls.serve("infer", noting, binary=True)
    return seen


@pytest.mark.long_cases
@pytest.mark.parametrize(
    "lacks_opencv", [None, question, served_model], ids=["", "camera", "gateway"]
)
async def test_teacher_gets_the_picture_and_names_the_classes_by_its_own_package(
    workbench, monkeypatch, lacks_opencv
):
    if lacks_opencv:
        monkeypatch.setattr(lacks_opencv, "load_codec", lambda: False)
    models = [teacher(workbench)], student(workbench)
    async with camera_and_gateway(workbench, CAMERA + ALWAYS, *models) as (camera, gateway):
        requests, taught = requests_at(gateway), []
        camera.device._inference.shared_inference.on_teacher_answer = taught.append
        for at, (colour, pixel) in enumerate(COLOURS.items()):
            result = await classify(camera, colour)
            assert (result["by"], result["best"]) == ("gateway", colour)
            assert result["outputs"]["scores"] == [pytest.approx(np.divide(pixel, 255), abs=0.01)]
            assert (taught[at].best, taught[at].values.shape) == (at, (1, 3, 16, 16))
        sizes = {size for _, size in requests}
        assert sizes == {3 * 96 * 96 * 4} if lacks_opencv else max(sizes) < 2_000
        assert not camera.problems


@pytest.mark.long_cases
@pytest.mark.parametrize("sends_jpeg", [True, False])
@pytest.mark.parametrize(("own", "other"), [("rgb", "bgr"), ("bgr", "rgb"), ("bgr", "bgr")])
async def test_teacher_of_the_same_size_gets_its_own_channel_order(
    workbench, monkeypatch, own, other, sends_jpeg
):
    if not sends_jpeg:
        monkeypatch.setattr(served_model, "load_codec", lambda: False)
    large = classifier(16, [2, 1, 0] if other == "bgr" else [0, 1, 2])
    models = (
        [workbench.version(large, f"--name large {SIGNED} --channels {other}", list(COLOURS))],
        workbench.version(classifier(16, [1, 1, 1]), f"{SIGNED} --channels {own}", list(COLOURS)),
    )
    async with camera_and_gateway(workbench, CAMERA + ALWAYS, *models) as (camera, _):
        for colour in COLOURS:
            result = await classify(camera, colour)
            assert (result["by"], result["best"]) == ("gateway", colour)


async def test_teacher_gets_the_original_of_each_file_in_a_burst(workbench):
    tables = f"{CAMERA}queue = 30\n{ALWAYS}"
    models = [teacher(workbench)], student(workbench)
    async with camera_and_gateway(workbench, tables, *models) as (camera, _):
        inputs, originals = camera.device._inference.own_model.inputs, []
        take = inputs.take_picture
        inputs.take_picture = lambda *given: (originals.append(given[2]), take(*given))
        for _ in range(30):
            camera.device._context.local_device.node.publish_nowait(TOPIC, photo("red"))
        assert {each["by"] for each in await camera.results(30)} == {"gateway"}
        assert all(originals)


async def test_experts_keep_classes_of_their_own(workbench):
    scaled = "--deviation 255"
    warm = workbench.version(classifier(24, [0, 1]), f"--name warm {scaled}", ["rose", "green"])
    cold = workbench.version(classifier(48, [1, 2]), f"--name cold {scaled}", ["green", "sky"])
    gate = workbench.version(classifier(8, [0, 2]), f"--name gate {scaled}", ["warm", "cold"])
    tables = CAMERA + asking('gate = "gate"\nexperts = ["warm", "cold"]') + rule("sky")
    others = gate, student(workbench)
    async with camera_and_gateway(workbench, tables, [warm, cold], *others) as (camera, _):
        await until(lambda: runner(camera.device).served("gate").id, "the gate")
        await classify(camera, "red")  # the own model races the first answer
        result = await classify(camera, "blue")
        # The gate's weights are 1/6 and 5/6.
        expected = {"sky": 200 * 5 / 6, "green": 40, "rose": 40 / 6, "red": 0, "blue": 0}
        assert result["best"] == "sky"
        assert result["classes"] == pytest.approx(
            {name: pixel / 255 for name, pixel in expected.items()}, abs=0.01
        )
        assert not camera.problems


@pytest.mark.long_cases
@pytest.mark.parametrize(
    ("labels", "options", "cause"),
    [
        (["x", "y"], SIGNED, "no class in common"),
        (["blue", "red", "green"], "", "pack it with --mean and --deviation"),
    ],
)
async def test_teacher_that_does_not_fit_is_a_problem_until_one_fits(
    workbench, labels, options, cause
):
    mismatch = classifier(96, [2, 0, 1][: len(labels)])
    models = [workbench.version(mismatch, f"--name large {options}", labels)], student(workbench)
    fitting = teacher(workbench)
    async with camera_and_gateway(workbench, CAMERA + ALWAYS, *models) as (camera, gateway):
        assert (await classify(camera, "red"))["kind"] == "student"
        assert "large on gateway gives no usable answers" in camera.problems
        assert cause in camera.problems
        assert "no other device helps with large: gateway: " in shown(camera.device)
        assert "helped by" not in shown(camera.device)
        await workbench.upload(fitting, gateway)
        helpers = camera.device._inference.shared_inference.helpers
        await until(
            lambda: not camera.problems and helpers.offered_version("gateway", "large"),
            "the new offer",
        )
        assert (await classify(camera, "red"))["best"] == "red"


async def test_inputs_that_are_no_pictures_are_compared(workbench):
    wide = workbench.version(kinds.linear(np.ones((3, 2))), "--name large")
    own = workbench.version(kinds.linear(np.ones((2, 2))))
    tables = '[model]\nname = "m"\ninputs.x = "sensor/camera/s/x"\n' + ALWAYS
    async with camera_and_gateway(workbench, tables, [wide], own) as (camera, _):
        assert (await camera.ask({"x": [1, 2]}))["kind"] == "student"
        assert (
            "it takes an input of shape (1, 3), but this device's model takes (1, 2)"
            in camera.problems
        )


async def test_class_that_is_read_on_any_device_and_the_teacher_lacks_is_a_problem(workbench):
    models = [teacher(workbench, ["Blue", "crimson", "green"])], student(workbench)
    by_position = rule("red").replace("classes.red", "outputs.scores.0.0")
    async with (
        camera_and_gateway(workbench, CAMERA + ALWAYS + by_position, *models) as (camera, gateway),
        workbench.device(rule("red") + rule("Blue", "s"), "siren", gateway) as siren,
    ):
        assert (await classify(camera, "red"))["best"] == "crimson"
        lack = "rule r reads the class red of model m, which large does not give"
        await until(lambda: lack in camera.problems, "the camera's problem")
        consumers = siren.device._parts.require(ConsumerCheckPart)
        await until(lambda: lack in str(consumers.problems()), "the siren's problem")
        # Results have the student's spelling.
        assert "rule s reads classes.Blue, which model m does not give" in str(consumers.problems())


async def test_class_that_a_rule_reads_and_no_expert_has_is_a_problem(workbench):
    scaled = "--deviation 255"
    warm = workbench.version(classifier(24, [0, 1]), f"--name warm {scaled}", ["red", "green"])
    cold = workbench.version(classifier(48, [1, 2]), f"--name cold {scaled}", ["green", "sky"])
    experts = asking('gate = "gate"\nexperts = ["warm", "cold"]')
    tables = CAMERA + experts + rule("blue") + rule("red", "s")
    async with camera_and_gateway(workbench, tables, [warm, cold], student(workbench)) as (
        camera,
        _,
    ):
        await until(lambda: "class blue of model m, which warm, cold" in camera.problems, "it")
        assert "rule s" not in camera.problems


@pytest.mark.long_cases
@pytest.mark.parametrize(
    ("of_student", "of_teacher", "note"),
    [
        ("--softmax", "", "it gives logits, but this device's model gives probabilities; pack large with"),
        ("", "--softmax", "it gives probabilities, but this device's model gives logits; pack m with"),
        ("--softmax", "--softmax", ""),
        ("", "", ""),
    ],
)  # fmt: skip
async def test_logits_beside_probabilities_are_a_problem(workbench, of_student, of_teacher, note):
    own = workbench.version(classifier(16, [0, 1, 2], -9), f"{SIGNED} {of_student}", list(COLOURS))
    large = teacher(workbench, options=f"{SIGNED} {of_teacher}")
    async with camera_and_gateway(workbench, CAMERA + ALWAYS, [large], own) as (camera, _):
        assert (await classify(camera, "red"))["best"] == "red"
        assert f"{note} --softmax" in camera.problems if note else not camera.problems


async def test_size_of_the_students_tensor_does_not_count_against_a_teacher_of_pictures(
    workbench, monkeypatch
):
    monkeypatch.setattr(worker_selection, "FIRST_BYTES_PER_MS", 0.01)
    models = [teacher(workbench)], student(workbench)
    async with camera_and_gateway(workbench, CAMERA + ALWAYS, *models) as (camera, _):
        assert (await classify(camera, "red"))["best"] == "red"


async def test_teacher_without_labels_answers_by_position_with_a_note(workbench):
    models = [teacher(workbench, ())], student(workbench)
    async with camera_and_gateway(workbench, CAMERA + ALWAYS, *models) as (camera, _):
        assert (await classify(camera, "blue"))["best"] == "red"
        assert "may be misread: its package has no --labels" in camera.problems


async def test_teacher_with_translated_labels_answers_by_position_with_a_problem(workbench):
    labels = ["rouge", "vert", "bleu"]
    large = workbench.version(classifier(16, [0, 1, 2]), f"--name large {SIGNED}", labels)
    tables, own = CAMERA + ALWAYS + rule("blue") + rule("bleu", "s"), student(workbench)
    async with camera_and_gateway(workbench, tables, [large], own) as (camera, _):
        taught = []
        camera.device._inference.shared_inference.on_teacher_answer = taught.append
        result = await classify(camera, "blue")
        assert (result["by"], result["best"], taught[0].best) == ("gateway", "blue", None)
        levels = {each.what: each.level for each in camera.device._inference.problems()}
        assert levels["the answers of large may be misread"] == "bad"
        await until(lambda: "rule s reads classes.bleu" in camera.problems, "the rule's problem")
        assert "rule r" not in camera.problems


async def test_teacher_with_one_other_name_in_the_same_place_is_named_without_a_rule(workbench):
    labels = [*list(COLOURS)[:2], "navy"]
    large = workbench.version(classifier(16, [0, 1, 2]), f"--name large {SIGNED}", labels)
    async with camera_and_gateway(workbench, CAMERA + ALWAYS, [large], student(workbench)) as both:
        assert (await classify(both[0], "blue"))["best"] == "navy"
        assert 'may be misread: it has "navy" in the place of a class' in both[0].problems


async def test_helper_describes_a_version_that_is_not_the_published_one(workbench, monkeypatch):
    models = [teacher(workbench)], student(workbench)
    later = teacher(workbench, list(COLOURS), SIGNED)
    async with camera_and_gateway(workbench, CAMERA + ALWAYS, *models) as (camera, _):
        published = camera.device._inference.shared_inference.models._published
        monkeypatch.setattr(published, "manifest", lambda _: later)
        result = await classify(camera, "green")
        assert (result["version"], result["best"]) == ("1", "green")


async def test_late_teacher_gets_smaller_pictures_and_is_a_problem(workbench, monkeypatch):
    qualities, encode = [], question.encode_jpeg
    monkeypatch.setattr(
        question,
        "encode_jpeg",
        lambda picture, quality: qualities.append(quality) or encode(picture, quality),
    )
    models = [teacher(workbench)], student(workbench)
    async with camera_and_gateway(workbench, CAMERA + ALWAYS, *models) as (camera, gateway):
        calls, late = (
            gateway.device._inference.calls,
            InferenceAnswer(failure="late", reason="slow"),
        )
        calls.serve("infer", lambda _: join(late), binary=True)
        for _ in range(5):
            assert not camera.problems
            assert (await classify(camera, "red"))["kind"] == "student"
        assert "gives no usable answers: slow; raise deadline_ms" in camera.problems
        calls.serve("infer", runner(gateway.device)._serve, binary=True)
        for _ in range(2):
            assert (await classify(camera, "red"))["by"] == "gateway"
        assert not camera.problems
        assert qualities == [90, 75, 75, 75, 75, 75, 90]


async def test_helper_refuses_what_is_no_picture_of_its_size(workbench):
    cv2 = pytest.importorskip("cv2")
    fine = cv2.imencode(".jpg", np.zeros((96, 96, 3), np.uint8))[1].tobytes()
    wide = cv2.imencode(".jpg", np.zeros((48, 192, 3), np.uint8))[1].tobytes()
    head = InferenceRequest(WireTensorInfo((96, 96, 3), "uint8"), 60_000, model="large", jpeg=True)
    models = [teacher(workbench)], student(workbench)
    async with camera_and_gateway(workbench, CAMERA + ALWAYS, *models) as (camera, _):
        calls = camera.device._inference.calls
        replies = await asyncio.gather(
            *(
                calls.call("gateway", "infer", join(head, data), binary=True)
                for data in (b"", b"text", fine[:30], fine[:200], wide, photo("red"), fine)
            )
        )
        failures = [split(reply, InferenceAnswer)[0].failure for reply in replies]
        assert failures == ["invalid"] * 6 + [""]


async def test_no_picture_leaves_without_the_noise_that_privacy_asks_for(workbench):
    tables = CAMERA + ALWAYS + "[ask.privacy]\n"
    models = [teacher(workbench)], student(workbench)
    async with camera_and_gateway(workbench, tables, *models) as (camera, gateway):
        requests = requests_at(gateway)
        assert (await classify(camera, "red"))["kind"] == "student"
        assert not requests
        assert "[ask.privacy] needs 8-bit values" in camera.problems


@pytest.mark.parametrize(("topic", "leaves"), [(TOPIC, False), ("door/snapshot", True)])
async def test_pictures_that_leave_a_camera_with_stages_are_a_problem(workbench, topic, leaves):
    tables = CAMERA.replace(TOPIC, topic) + asking('stages = ["see"]')
    async with workbench.device(tables) as camera:
        assert ("publish them on local/door/snapshot" in camera.problems) == leaves


@pytest.mark.parametrize(("cut", "is_early"), [("half", True), ("colour", False)])
async def test_early_cut_of_a_camera_with_stages_is_a_problem(workbench, cut, is_early):
    nodes = [
        make_node("AveragePool", ["input"], ["half"], kernel_shape=[2, 2], strides=[2, 2]),
        make_node("ReduceMean", ["half"], ["colour"], axes=[2, 3], keepdims=0),
        make_node("Relu", ["colour"], ["scores"]),
    ]
    model = kinds.build(
        nodes, [("input", kinds.FLOAT, [1, 3, 16, 16])], [("scores", kinds.FLOAT, [1, 3])]
    )
    version = workbench.version(model, f"{SIGNED} --cut {cut} --stage see --stage think")
    async with workbench.device(CAMERA + asking('stages = ["see"]')) as camera:
        await workbench.upload(version, camera)
        await until(camera.device._inference.shared_inference._manifest, "the model")
        assert ("restored from what this device sends" in camera.problems) == is_early


async def test_answer_of_a_teacher_is_clipped_to_the_ranges_of_the_caller(workbench):
    options = f"{SIGNED} --range scores=0.25:0.5"
    own = workbench.version(classifier(16, [0, 1, 2], -1), options, list(COLOURS))
    models = [teacher(workbench)], own
    async with camera_and_gateway(workbench, CAMERA + ALWAYS, *models) as (camera, _):
        result = await classify(camera, "red")
        assert (result["by"], result["outputs"]["scores"]) == ("gateway", [[0.5, 0.25, 0.25]])
