"""Files of labels: in manifests and packages, and on their way to devices."""

import json

import msgspec
import numpy as np
import pytest

from flockmq.features.learning.label_space import LabelSpace
from flockmq_agent.contract.errors import ModelMissing
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.models.file_digests import digests_of
from flockmq_agent.models.manifest import (
    encode_manifest,
    manifest_of_stage,
    read_manifest,
)
from flockmq_agent.models.packages.package import (
    PACKAGE_FILE,
    read_package,
    write_package,
)
from tests.agent.models.devices import pair, running, state
from tests.agent.models.follow import DENSE, good, payload
from tests.agent.models.manifests import STAGES, manifest
from tests.support.waiting import until


def labels(seed):
    """Return a file of labels for the three outputs of the test's model."""
    random = np.random.default_rng(seed)
    return LabelSpace.fitted({name: random.normal(size=(9, 3)) for name in "ab"}).encode()


def labelled(models, version, data):
    """Write a version with labels."""
    draft = msgspec.structs.replace(good(models, version), labels_file=digests_of(data))
    write_package(models / f"occupancy-{version}", draft, {Kind.TFLITE: DENSE}, labels=data)
    return draft


def test_manifest_names_labels_only_if_there_are_any():
    written = manifest(labels_file=digests_of(b"labels"), stages=STAGES)
    assert read_manifest(encode_manifest(written)) == written
    assert written.labels == digests_of(b"labels")
    assert written.contents[-1] == written.labels
    assert manifest_of_stage(written, STAGES[0]).labels is None
    assert "labels" not in json.loads(encode_manifest(manifest()))
    assert manifest().labels is None


def test_package_has_the_file_of_labels(tmp_path):
    labelled(tmp_path, "1", b"labels")
    found = read_package(tmp_path / "occupancy-1")
    assert found.read_content(found.draft.labels.sha256) == b"labels"
    path = found.folder / PACKAGE_FILE
    listed = json.loads(path.read_bytes())
    assert listed.pop("labels") == "occupancy.labels"
    path.write_text(json.dumps(listed))
    with pytest.raises(ModelMissing, match="does not list the file of its labels"):
        read_package(found.folder)
    good(tmp_path, "2")
    assert "labels" not in json.loads((tmp_path / "occupancy-2" / PACKAGE_FILE).read_bytes())


@pytest.mark.slow
async def test_devices_fetch_labels_before_they_use_a_version(tmp_path):
    models = tmp_path / "models"
    first, second = labels(1), labels(2)
    drafts = [labelled(models, "1", first), labelled(models, "2", second)]
    lost = msgspec.structs.replace(drafts[0], version="3", labels_file=digests_of(b"nobody's"))

    async with pair(tmp_path, models) as (a, b):
        store = b._inference.models.library._store
        # The second version has the same model, and other labels.
        for counter, (draft, data) in enumerate(zip(drafts, (first, second), strict=True), 1):
            await a.publish_model(payload(draft, counter))
            await until(running(b, draft.version), f"version {draft.version}")
            assert store.read(draft.labels.sha256) == data
            name = draft.labels.sha256
            await until(
                lambda name=name: any(name in running for running in store.protected[:1]),
                "protection",
            )
        await a.publish_model(payload(lost, 3))
        await until(lambda: state(b)["state"] == "missing", "labels that nobody has")
        assert state(b)["version"] == "2"
