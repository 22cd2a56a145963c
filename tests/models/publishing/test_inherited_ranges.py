"""A version keeps the output ranges of the one that it replaces."""

import numpy as np
import pytest
from onnx import TensorProto
from onnx.helper import make_node

from flockmq.features.learning.refit.classifier import version_id
from flockmq.models.packing.builder import check_sample
from flockmq_agent.contract.errors import ModelUnusable
from flockmq_agent.engine.model_kinds import kind_of
from flockmq_agent.models.manifest import manifest_of_stage
from flockmq_agent.models.packages.package import read_package
from flockmq_broker.base.runtime.wall_clock import wall_ms
from flockmq_broker.security.identity.member import Role
from tests.agent.inference import model_kinds as kinds
from tests.agent.inference.workbench import MODEL, Workbench
from tests.broker.security.identity.fleet import FleetIdentities
from tests.models.publishing.reporting_fleet import Fleet

DOUBLING = kinds.doubling(kinds.FLOAT, (1, 2))
SLOW, FAST = {"y": ((0, 0.5),)}, {"y": ((0, 3),)}


def giving(*names):
    nodes = [make_node("Add", ["x", "x"], [name]) for name in names]
    return kinds.build(nodes, *([(n, kinds.FLOAT, [1, 2]) for n in side] for side in ("x", names)))


class Operator:
    def __init__(self, workbench):
        self.workbench, self.fleet = workbench, Fleet()

    def publish(self, model=DOUBLING, options="", state="active"):
        return self.publish_again(self.workbench.version(model, options).version, state)

    def publish_again(self, version, state="active"):
        self.package = read_package(self.workbench.folder / f"m-{version}")
        return self.fleet.publish(self.package.draft, state, files=self.package)


@pytest.fixture
def workbench(tmp_path, call):
    return Workbench(tmp_path, call)


@pytest.fixture
def operator(workbench):
    return Operator(workbench)


def test_ranges_pass_on_until_a_version_states_others_or_none(operator):
    options = "--range y=0:0.5", "", "", "--range y=0:3", "", "--range None", ""
    published = [operator.publish(options=each).named_ranges for each in options]
    assert published == [SLOW, SLOW, SLOW, FAST, FAST, {}, {}]


def test_failed_version_does_not_take_the_ranges_away(operator):
    operator.publish(options="--range y=0:0.5")
    operator.publish(options="--range none", state="failed")
    assert operator.publish().named_ranges == SLOW


@pytest.mark.parametrize("missed", [1, 2], ids=["an older version", "no version"])
def test_ranges_pass_on_through_a_broker_that_has_missed_their_version(operator, tmp_path, missed):
    """That may be a device that was away, or the backbone after a publication within the site."""
    fleet, values = operator.fleet, []
    fleet.identity = FleetIdentities(tmp_path, now_ms=wall_ms()).join("desk", Role.OPERATOR)
    for options in "--range y=0:3", "--range y=0:0.5":
        values.append(dict(fleet.seen.retained))
        operator.publish(options=options)
    fleet.seen.retained.clear()
    fleet.seen.retained.update(values[-missed])
    assert operator.publish().named_ranges == SLOW


def test_refit_takes_a_version_with_inherited_ranges_for_that_of_its_package(operator):
    operator.publish(options="--range y=0:0.5")
    assert version_id(operator.publish()) == version_id(operator.package.draft)


def test_going_back_restores_the_ranges_that_a_version_ran_with(operator):
    for options in "--range y=0:0.5", "", "--range y=0:3":
        operator.publish(options=options)
    back = operator.publish_again(2)
    assert (back.named_ranges, back.rollout.is_urgent) == (SLOW, True)


def test_ranges_do_not_block_the_way_back(operator):
    operator.publish(giving("a", "b"))
    operator.publish(options="--range y=0:0.5")
    assert operator.publish_again(1).named_ranges == {}


def test_ranges_follow_the_names_of_reordered_outputs(operator):
    operator.publish(giving("y", "z"), "--range y=0:0.5")
    assert [each.bounds for each in operator.publish(giving("z", "y")).results] == [(), SLOW["y"]]


@pytest.mark.parametrize(
    ("model", "options"),
    [
        (DOUBLING, ""),
        (giving("renamed"), ""),
        (giving("z", "y"), ""),
        (kinds.tflite_quadrupling(np.int8, (0.1, 0)), ""),
        (kinds.two_layers(), "--cut h"),
    ],
    ids=["same", "only output renamed", "several outputs", "quantised", "in stages"],
)
def test_signed_version_expects_the_clipped_outputs(operator, model, options):
    operator.publish(options="--range y=0:0.01")
    manifest = operator.publish(model, options)
    assert list(manifest.named_ranges.values()) == [((0, 0.01),)]
    assert manifest.sample.expected != operator.package.draft.sample.expected
    for part in manifest, *(manifest_of_stage(manifest, stage) for stage in manifest.stages):
        file = operator.package.read_content(part.variants[0].content.sha256)
        assert "off by 0;" in check_sample(part, kind_of(file), file, "the file")


@pytest.mark.parametrize(
    ("model", "cause"),
    [
        (giving("a", "b"), "it has no output y"),
        (kinds.doubling(kinds.FLOAT, (1, 3)), "2 ranges, but the output has the shape"),
        (kinds.doubling(TensorProto.INT32, (1, 2)), "cannot hold 0.5"),
    ],
    ids=["name", "shape", "type"],
)
def test_ranges_that_do_not_fit_are_refused(operator, model, cause):
    operator.publish(options="--range y=0:0.5,0:1")
    with pytest.raises(ModelUnusable, match=f"ranges of version 1: .*{cause}.*--range none"):
        operator.publish(model)
    assert operator.publish(model, "--range none").named_ranges == {}


def test_test_case_that_the_ranges_contradict_is_named(operator, tmp_path):
    cases = tmp_path / "cases.toml"
    cases.write_text('[[case]]\nname = "fast"\ninputs.x = [1, 1]\nexpect.y = { min = 2 }\n')
    operator.publish(options="--range y=0:0.5")
    with pytest.raises(ModelUnusable, match=r"with these ranges fails .*fast"):
        operator.publish(options=f"--cases {cases}")


def test_none_beside_a_range_is_refused(workbench):
    assert "contradicts" in workbench.pack(DOUBLING, "--range none --range y=0:1")[1]


@pytest.mark.slow
async def test_device_clips_a_version_that_was_published_without_ranges(workbench):
    async with workbench.device(f'{MODEL}inputs.x = "sensor/pi/s/x"\n') as pi:
        await workbench.upload(workbench.version(DOUBLING, "--range y=0:0.5"), pi, "--wait-for 1")
        printed = await workbench.upload(workbench.version(DOUBLING), pi, "--wait-for 1")
        assert "the output y is clipped to [0, 0.5], as in an earlier version" in printed
        result = await pi.ask({"x": [5, -5]})
        assert (result["version"], result["outputs"]["y"]) == ("2", [[0.5, 0]])
