"""An operator's cases: how they are written, run by `model pack`, inherited, and run in a device's trial."""

import json

import msgspec
import numpy as np
import pytest

from flockmq.models.packing.builder import load
from flockmq.models.packing.case_file import read_cases
from flockmq.models.publishing.signing import sign_version
from flockmq_agent.contract.errors import ModelMissing, ModelUnusable
from flockmq_agent.core.interfaces.backend import TensorInfo
from flockmq_agent.core.signed_documents.retained import FleetSnapshot
from flockmq_agent.core.signed_documents.signer import Signer
from flockmq_agent.models.cases import (
    Case,
    CaseMismatchError,
    Expectation,
    describe_violation,
    inputs_of,
)
from flockmq_agent.models.packages.package import read_package
from tests.agent.models.follow import (
    DATA,
    DENSE,
    OTHER,
    SITE,
    TOPIC,
    begin,
    good,
    payload,
    running_follower,
)
from tests.support.program import run_cli

ROW = [1.0, 0.0, 0.0, 1.0]
PERSON = '[[case]]\nname = "a person"\ninputs.x = [1, 0, 0, 1]\nexpect.y = { max = 0.3 }\n'


def first_output(model):
    return float(load(model, "a model").invoke(np.array([ROW], np.float32)).ravel()[0])


def case_for(model, name="a person"):
    """Return a case that only this model passes."""
    value = first_output(model)
    expected = Expectation(output="y", index=0, min=value - 0.01, max=value + 0.01)
    return Case(name=name, inputs={"x": ROW}, expect=(expected,))


def written(tmp_path, text, encoding="utf-8"):
    path = tmp_path / "cases.toml"
    path.write_bytes(text.encode(encoding))
    return path


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_file_is_read_as_editors_save_it(tmp_path, encoding):
    text = PERSON.replace("a person", "près") + "expect.z.1 = { min = 1 }\n"
    (case,) = read_cases(written(tmp_path, text.replace("\n", "\r\n"), encoding))
    expect = Expectation(output="y", max=0.3), Expectation(output="z", index=1, min=1)
    assert case == Case(name="près", inputs={"x": [1, 0, 0, 1]}, expect=expect)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", r"no \[\[case\]\]"),
        (PERSON.replace("[[case]]", "[case]"), "two brackets"),
        (PERSON.replace("[[case]]", "[[cases]]"), "cases is unknown; write case"),
        (PERSON.replace("inputs", "input"), "case 1: input is unknown; write name or inputs"),
        (PERSON.replace('name = "a person"', ""), "needs a name"),
        (PERSON.replace("max", "below"), "expect.y.below is unknown; write min or max"),
        (PERSON.replace("{ max = 0.3 }", "0.3"), "must be a range"),
        (PERSON.replace("{ max = 0.3 }", "{}"), "must be a range"),
        (PERSON.replace("0.3", '"0.3"'), "without quotes"),
        (PERSON.replace("0.3", "nan"), "finite"),
        (PERSON.replace("0.3", "0.3, min = 1"), "above its max"),
        (PERSON.replace("0.3", "0,3"), "is not TOML"),
        (PERSON.replace("[1,", "[inf,"), "inputs.x has inf"),
        (PERSON * 2, 'two test cases are named "a person"'),
        ("".join(PERSON.replace("person", str(n)) for n in range(101)), "the limits are 100"),
    ],
    ids=lambda value: value[-24:],
)
def test_mistake_in_the_file_is_named(tmp_path, text, message):
    with pytest.raises(ModelUnusable, match=message):
        read_cases(written(tmp_path, text))


def test_missing_file_is_named(tmp_path):
    with pytest.raises(ModelMissing, match=r"cases\.toml cannot be read"):
        read_cases(tmp_path / "cases.toml")


def padded(values, shape, open_dimensions=()):
    case = Case(name="a", inputs={"near": values}, expect=())
    return inputs_of(case, [TensorInfo(shape, "float32", name="near", open=open_dimensions)])[
        "near"
    ]


@pytest.mark.parametrize("batch", [(), (0,)])
@pytest.mark.parametrize("shape", [(1, 3, 2), (1, 6), (1, 3, 2, 1)])
@pytest.mark.parametrize("values", [[[1, 2]], [[[1, 2], [0, 0]]], [1, 2, 0, 0, 0, 0]])
def test_missing_rows_are_zeros(values, shape, batch):
    assert np.array_equal(padded(values, shape, batch), np.reshape([1, 2, 0, 0, 0, 0], shape))


def test_open_dimension_takes_the_rows_that_are_written():
    assert padded([[1, 2], [3, 4]], (1, 1, 2), (0, 1)).shape == (1, 2, 2)


@pytest.mark.parametrize(
    "values", [[[1, 2, 3]], [[1]], [[1, 2]] * 4, [[1, 2], [3]], [1, 2, 3], ["a"]]
)
def test_rows_that_do_not_fit_are_refused_with_the_shape(values):
    with pytest.raises(CaseMismatchError, match=r"the model takes \(1, 3, 2\)"):
        padded(values, (1, 3, 2))


@pytest.mark.parametrize(
    ("limits", "text"),
    [
        ({"max": 0.3}, ""),
        ({"max": 0.2}, "gives speed = 0.3, but must give at most 0.2"),
        ({"min": 0.2}, "gives speed = 0.1, but must give at least 0.2"),
        ({"index": 1, "min": 0.3}, ""),
        ({"index": 0, "min": 0.3}, "gives speed.0 = 0.1, but must give at least 0.3"),
    ],
)
def test_range_holds_for_every_value_that_it_names(limits, text):
    case = Case(name="a", inputs={}, expect=(Expectation(output="speed", **limits),))
    assert describe_violation(case, {"speed": np.array([[0.1, 0.3]], np.float32)}) == text


@pytest.fixture
def pack(tmp_path):
    """Return a function that packs `dense.tflite` with cases."""

    def run(text):
        words = ["--name", "speed", "--version", "1", "--task", "t", "-o", str(tmp_path / "out")]
        cases = ["--cases", str(written(tmp_path, text))]
        return run_cli("model", "pack", str(DATA / "dense.tflite"), *words, *cases, "--json")

    return run


def test_pack_stores_cases_that_pass(tmp_path, pack):
    code, out, _ = pack(PERSON.replace("0.3", "100"))
    assert (code, json.loads(out)["cases"]) == (0, ["a person"])
    assert read_package(tmp_path / "out").draft.cases == read_cases(tmp_path / "cases.toml")


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("0.3", "-100", 'fails 1 of 1 test cases: "a person" gives y = '),
        ("inputs.x", "inputs.near", "inputs.near, but the model takes x (1, 4) and gives y (1, "),
        ("expect.y", "expect.speed", "expect.speed, but the model takes x (1, 4) and gives y (1, "),
        (
            "expect.y",
            "expect.y.9",
            "expect.y.9 is not a numeric output of the model, which gives y (1, ",
        ),
        ("0, 1]", "1]", "inputs.x has the shape (3,), but the model takes (1, 4)"),
    ],
)
def test_pack_refuses_cases_that_fail_or_do_not_fit(tmp_path, pack, old, new, message):
    code, _, errors = pack(PERSON.replace(old, new))
    assert code != 0
    assert message in errors
    assert not (tmp_path / "out").exists()


class Publisher:
    """Signs versions as `flockmq model publish` does, for a fleet without identities."""

    def __init__(self):
        self.fleet = FleetSnapshot(SITE, "a", {})

    def sign(self, draft, **options):
        signed = sign_version(draft, self.fleet, Signer(None, self.fleet.retained), 1, **options)
        self.fleet.retained[TOPIC] = signed.payload
        return signed.payload


async def test_device_refuses_a_version_that_fails_its_own_case(tmp_path, models):
    bad = good(models, "2", OTHER, cases=(case_for(DENSE),))
    async with running_follower(tmp_path, models) as it:
        await begin(it, good(models))
        it.follower.on_manifest(payload(bad, 2))
        status = await it.wait_for_status("2", "failed", running="1")
    assert status.reason.startswith(
        f'case: "a person" gives y.0 = {first_output(OTHER):g}, but must'
    )


async def test_device_holds_a_version_without_cases_to_those_that_it_runs(tmp_path, models):
    first, bad = good(models, cases=(case_for(DENSE),)), good(models, "2", OTHER)
    async with running_follower(tmp_path, models) as it:
        await begin(it, first)
        it.follower.on_manifest(payload(bad, 2))
        status = await it.wait_for_status("2", "failed", running="1")
    assert status.reason.startswith('case: "a person" of version 1 gives y.0 = ')


async def test_cases_outlast_versions_without_any_and_reach_a_new_device(tmp_path, models):
    publisher = Publisher()
    publisher.sign(good(models, cases=(case_for(DENSE),)))
    publisher.sign(good(models, "2"))
    bad = publisher.sign(good(models, "3", OTHER))
    async with running_follower(tmp_path, models) as it:
        it.follower.on_manifest(bad)
        status = await it.wait_for_status("3", "failed", running=None)
    assert status.reason.startswith('case: "a person" gives')


@pytest.mark.slow
async def test_replaced_cases_end_also_on_a_device_that_missed_the_replacement(tmp_path, models):
    publisher = Publisher()
    first = publisher.sign(good(models, cases=(case_for(DENSE),)))
    publisher.sign(good(models, "2", OTHER, cases=(case_for(OTHER, "other"),)), replace_cases=True)
    third = publisher.sign(good(models, "3", OTHER))
    async with running_follower(tmp_path, models) as it:
        it.follower.on_manifest(first)
        await it.wait_for_status("1", "active")
        it.follower.on_manifest(third)
        await it.wait_for_status("3", "active")


async def test_earlier_case_that_does_not_fit_names_the_remedy(tmp_path, models):
    mismatch = msgspec.structs.replace(case_for(DENSE), inputs={"x": [1, 2, 3]})
    draft = good(models, cases=(mismatch,))
    async with running_follower(tmp_path, models) as it:
        it.follower.on_manifest(payload(draft, 1))
        status = await it.wait_for_status("1", "failed")
    assert "--replace-cases" in status.reason
    assert "the model takes (1, 4)" in status.reason


async def test_case_is_not_loosened_by_another_with_its_name(tmp_path, models):
    publisher = Publisher()
    publisher.sign(good(models, cases=(case_for(DENSE),)))
    bad = publisher.sign(good(models, "2", OTHER, cases=(case_for(OTHER),)))
    async with running_follower(tmp_path, models) as it:
        it.follower.on_manifest(bad)
        status = await it.wait_for_status("2", "failed", running=None)
    assert status.reason.startswith('case: "a person" gives')
