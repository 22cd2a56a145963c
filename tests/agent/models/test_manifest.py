"""The manifest: its fields, contradictory values, and its largest size."""

import base64
import json
import math
import subprocess
import sys

import pytest

from flockmq.models.publishing.rollback import AT_ONCE
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.models.cases import Case, Expectation
from flockmq_agent.models.file_digests import FileDigests, digests_of
from flockmq_agent.models.limits import CHUNKS_MAX, MODEL_BYTES_MAX
from flockmq_agent.models.manifest import (
    EXPECTED_MAX,
    INPUT_BYTES_MAX,
    MANIFEST_BYTES_MAX,
    Delta,
    InvalidManifestError,
    Sample,
    StageRequirements,
    Tensor,
    TensorForm,
    Tensors,
    Variant,
    encode_manifest,
    read_manifest,
)
from tests.agent.models.follow import DATA
from tests.agent.models.manifests import (
    CROSSING,
    DAY_MS,
    GIVEN,
    MADE_MS,
    STAGES,
    TAKEN,
    manifest,
    stage,
)
from tests.support.releases import environment

OTHER = digests_of(b"other")
SIX = Sample(low=0, high=1, expected=(0.0,) * 6, tolerance=0)


def test_manifest_survives_encoding():
    written = manifest(
        variants=tuple(Variant(kind=kind, content=digests_of(kind.encode())) for kind in Kind),
        deltas=(Delta(base="a" * 64, target=digests_of(b"onnx").sha256, content=OTHER),),
    )
    assert read_manifest(encode_manifest(written)) == written
    assert written.variant(Kind.EDGETPU).content == digests_of(b"edgetpu")
    assert manifest().variant(Kind.ONNX) is None


def test_stages_survive_encoding():
    needs = StageRequirements(accelerator="gpu", memory_mb=200, sensor=True)
    written = manifest(stages=(stage("see", TAKEN, CROSSING, needs=needs), STAGES[1]))
    assert read_manifest(encode_manifest(written)) == written
    assert written.stages[0].id == digests_of(b"see").sha256
    assert written.stages[0].variant(Kind.ONNX) is None
    contents = (digests_of(data) for data in (b"weights", b"see", b"decide"))
    assert written.contents == tuple(contents)


def test_published_manifest_in_stages_opens_in_every_later_release():
    """The file never changes."""
    data = (DATA / "manifest_in_stages.json").read_bytes()
    needs = StageRequirements(accelerator="edgetpu", memory_mb=200, sensor=True)
    stages = (stage("see", TAKEN, CROSSING, needs=needs), STAGES[1])
    assert read_manifest(data) == manifest(stages=stages)


def test_largest_manifest_fits_in_a_message():
    """Three variants of the largest size, with the largest sample."""
    digests = base64.b64encode(bytes(32 * CHUNKS_MAX)).decode()
    content = FileDigests("a" * 64, MODEL_BYTES_MAX, -(-MODEL_BYTES_MAX // CHUNKS_MAX), digests)
    values = Tensor(name="n" * 128, shape=(INPUT_BYTES_MAX,), dtype="float32", scale=1 / 3)
    expected = tuple(-math.pi / 10**index for index in range(16)) * (EXPECTED_MAX // 16)
    largest = manifest(
        inputs=(values,),
        outputs=(Tensor(name="o" * 128, shape=(EXPECTED_MAX,), dtype="float32"),),
        variants=tuple(Variant(kind=kind, content=content) for kind in Kind),
        sample=Sample(
            low=-1, high=1, data=bytes(INPUT_BYTES_MAX), expected=expected, tolerance=1e-3
        ),
    )
    assert len(encode_manifest(largest)) < MANIFEST_BYTES_MAX


def with_tensors(**changes):
    """Return a manifest of a model that is not plain."""
    number = TensorForm(name="label", shape=(1,), dtype="int64", open=(0,))
    text = TensorForm(name="words", shape=(1, 9), dtype="str")
    fields = {
        "inputs": (),
        "outputs": (),
        "tensors": Tensors(inputs=(number, number), outputs=(number, text)),
        "sample": Sample(low=0, high=1, expected=(3.0,), tolerance=0.1),
    }
    return manifest(**fields | changes)


def test_model_with_several_tensors_is_described():
    described = with_tensors()
    assert not described.is_single_tensor
    assert read_manifest(encode_manifest(described)) == described


@pytest.mark.slow
@pytest.mark.parametrize(
    ("release", "module"),
    [
        ("0.1.0", "agent.models.manifest"),
        ("0.2.0", "agent.models.package.manifest"),
        ("0.3.0", "agent.models.package.manifest"),
        ("0.4.0", "agent.models.package.manifest"),
        ("0.5.0", "flockmq_agent.inference.models.manifest"),
    ],
)
def test_releases_read_a_rollback_with_cases(release, module, tmp_path):
    case = Case(name="a", inputs={"x": [[0.5]]}, expect=(Expectation(output="y", max=0.3),))
    code = f"import sys\nfrom {module} import read_manifest\nread_manifest(sys.stdin.buffer.read())"
    subprocess.run(
        [sys.executable, "-P", "-c", code],
        env=environment(release, tmp_path),
        cwd=tmp_path,
        input=encode_manifest(manifest(cases=(case,), cases_since=1, rollout=AT_ONCE)),
        check=True,
    )


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"counter": 0}, "counter"),
        ({"counter": 2**53}, "counter"),
        ({"name": "Forecast"}, "name"),
        ({"name": "forecast\n"}, "name"),
        ({"version": ""}, "version"),
        ({"expires_ms": MADE_MS}, "not between 0 and 400 days"),
        ({"expires_ms": MADE_MS + 401 * DAY_MS}, "not between 0 and 400 days"),
        ({"variants": ()}, "variants"),
        ({"variants": manifest().variants * 2}, "two variants are of the same kind"),
        ({"inputs": (Tensor(name="x", shape=(0,), dtype="int8"),)}, "shape"),
        ({"inputs": (Tensor(name="x", shape=(4096, 4096), dtype="int8"),)}, "values in total"),
        (
            {"outputs": (Tensor(name="y", shape=(4,), dtype="float32"),)},
            "expects 3 values, but there are 4",
        ),
        (
            {"deltas": (Delta(base="a" * 64, target="b" * 64, content=OTHER),)},
            "file that no variant has",
        ),
        (
            {"sample": Sample(low=0, high=1, data=b"abc", expected=(1, 2, 3), tolerance=0)},
            "the sample has 3 values, but the input has 4",
        ),
        ({"sample": Sample(low=0, high=1e31, expected=(1, 2, 3), tolerance=0)}, "high"),
        ({"stages": STAGES[:1]}, "see does not give the model's output"),
        ({"stages": STAGES[1:]}, "decide does not accept the tensor that precedes it"),
        ({"stages": (STAGES[0], stage("see", CROSSING, GIVEN))}, "two stages have the same name"),
        ({"stages": STAGES, "name": "m" * 26}, "together have more than 31 characters"),
        ({"stages": (stage("all", TAKEN, GIVEN),) * 9}, "stages"),
        ({"stages": STAGES, "outputs": (GIVEN, GIVEN), "sample": SIX}, "one input and one output"),
        ({"inputs": (), "outputs": ()}, "one input and one output, or list its tensors"),
        ({"tensors": with_tensors().tensors}, "one input and one output, or list its tensors"),
    ],
)
def test_contradictory_manifest_is_rejected(changes, reason):
    with pytest.raises(ValueError, match=reason):
        encode_manifest(manifest(**changes))


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"{}",
        b"[" * 100_000,
        b'"\xff"',
        b'{"unknown": "\xff"}',
        b" " * (MANIFEST_BYTES_MAX + 1),
        json.dumps({"counter": 1}).encode(),
        encode_manifest(manifest())[:-1],
        encode_manifest(manifest()).replace(b'"tolerance":0.1', b'"tolerance":1e999'),
        encode_manifest(manifest()).replace(b'"tolerance":0.1', b'"tolerance":NaN'),
    ],
)
def test_malformed_manifest_is_rejected(data):
    with pytest.raises(InvalidManifestError):
        read_manifest(data)


def test_unknown_fields_are_ignored():
    data = encode_manifest(manifest()).replace(b'{"', b'{"mood":"good","', 1)
    assert read_manifest(data) == manifest()


def test_sample_defines_its_input_and_the_accepted_outputs():
    sample = manifest().sample
    levels = sample.levels(4)
    assert len(levels) == 4
    assert levels == sample.levels(8)[:4]
    assert levels != Sample(low=0, high=1, seed=8, expected=(0,), tolerance=0).levels(4)
    written = Sample(low=0, high=1, data=b"abcd", expected=(0,), tolerance=0)
    assert written.levels(4) == b"abcd"
    assert sample.agrees([0.5, 1.5, -2.0])
    assert sample.agrees([0.59, 1.41, -2.0])
    assert not sample.agrees([0.5, 1.5, -2.11])
    assert not sample.agrees([0.5, 1.5])
    assert not sample.agrees([0.5, 1.5, math.nan])
    assert not sample.agrees([0.5, 1.5, -2.0, 9.0])
