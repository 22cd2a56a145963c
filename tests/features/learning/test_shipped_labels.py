"""Labels that the maker of a model ships: a device recognises them without having been taught."""

import asyncio

import numpy as np
import pytest

from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.models.packages.package import read_package

pytest.importorskip("onnx", reason="the model is built with onnx")
if not Kind.ONNX.is_installed:
    pytest.skip("no ONNX Runtime", allow_module_level=True)

from tests.features.learning import fleets
from tests.support.waiting import until


@pytest.mark.slow
def test_device_recognises_the_labels_beside_its_model(tmp_path, call):
    (tmp_path / "motion.onnx").write_bytes(fleets.model())
    random = np.random.default_rng(1)
    for name, shake in fleets.SHAKES.items():
        (tmp_path / "examples" / name).mkdir(parents=True)
        rows = np.array(shake) + random.normal(0, 0.1, (10, fleets.WINDOW))
        np.save(tmp_path / "examples" / name / "rows.npy", rows)
    described = ("--name", "motion", "--version", "1", "--task", "a test")
    folder = tmp_path / "models" / "motion-1"
    examples = ("--examples", tmp_path / "examples")
    told = call("model", "pack", tmp_path / "motion.onnx", *described, "-o", folder, *examples)
    assert told.code == 0, told.err

    async def story():
        async with fleets.device(tmp_path) as each:
            await fleets.publish(each, read_package(folder).draft)
            await fleets.shake(each, "off")
            await until(lambda: each._learner.report()["version"] == "1", "its labels")
            for kind in fleets.SHAKES:
                assert await fleets.shake(each, kind, 0.1) == kind
            known = {label["label"]: label["maker"] for label in each._learner.report()["labels"]}
            assert known == dict.fromkeys(fleets.SHAKES, True)

    asyncio.run(story())
