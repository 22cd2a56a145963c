"""Deltas made by `pack --base`: for which variants there is one, and why not for others."""

from random import Random

import pytest

from flockmq.models.packing.deltas import add_deltas, make_deltas
from flockmq_agent.contract.errors import ModelUnusable
from flockmq_agent.models.file_digests import digests_of
from flockmq_agent.models.limits import DELTAS_MAX
from flockmq_agent.models.manifest import Draft
from flockmq_agent.models.packages.package import read_package, write_package
from flockmq_agent.models.packages.package_folder import PackageFolder
from flockmq_agent.models.transfer.delta import apply_delta
from tests.agent.models.versions import NEW, changed, draft


def package(directory, version, **files):
    made, kinds = draft(version, **files)
    write_package(directory / version, made, kinds)
    return read_package(directory / version)


@pytest.mark.slow
def test_each_variant_gets_a_delta_or_a_reason(tmp_path):
    bases = [
        package(tmp_path, "1", tflite=changed(500), onnx=b"o" * 100),
        package(tmp_path, "2", tflite=Random(9).randbytes(50_000)),
        package(tmp_path, "3", tflite=NEW),
        package(tmp_path, "4", tflite=NEW[:-1]),
        package(tmp_path, "1-again", tflite=changed(500)),
    ]
    made, kinds = draft("5", tflite=NEW, edgetpu=b"compiled")
    tried = make_deltas(made, kinds, bases)
    said = [str(each) for each in tried]
    assert said[0].startswith("delta from version 1, tflite: ")
    assert said[0].endswith(" % of the file") or "% of the file" in said[0]
    assert said[1:] == [
        "no delta from version 2, tflite: it would be larger than 50% of the file",
        "no delta from version 3, tflite: the file has not changed",
        "no delta from version 4, tflite: its size differs: 49,999 bytes, now 50,000",
    ]
    with_one, deltas = add_deltas(made, tried)
    ((delta, data),) = zip(with_one.deltas, deltas.values(), strict=True)
    assert apply_delta(data, changed(500)) == NEW
    assert (delta.base, delta.target) == (digests_of(changed(500)).sha256, digests_of(NEW).sha256)


@pytest.mark.slow
def test_manifest_lists_the_deltas_that_save_most(tmp_path):
    bases = [
        package(tmp_path, str(number), tflite=changed(200 + 50 * number, seed=number))
        for number in range(DELTAS_MAX + 2)
    ]
    made, kinds = draft("new", tflite=NEW)
    tried = make_deltas(made, kinds, reversed(bases))
    left_out = [each.version for each in tried if each.delta is None]
    assert left_out == ["9", "8"]
    assert str(tried[0]).endswith("a manifest has at most 8 deltas, and the others are smaller")
    assert len(add_deltas(made, tried)[0].deltas) == DELTAS_MAX


def test_base_of_another_model_is_refused(tmp_path):
    made, kinds = draft("2", tflite=NEW)
    write_package(tmp_path, *draft("1", tflite=NEW))
    base = read_package(tmp_path)
    fields = {name: getattr(made, name) for name in Draft.__struct_fields__}
    with pytest.raises(
        ModelUnusable, match="--base names a version of forecast, but this is other"
    ):
        make_deltas(Draft(**fields | {"name": "other"}), kinds, [base])


@pytest.mark.slow
def test_unchanged_file_for_the_edge_tpu_is_refused_beside_a_changed_one(tmp_path):
    bases = [package(tmp_path, "1", tflite=changed(500), edgetpu=b"old")]
    with pytest.raises(ModelUnusable, match=r"still that of version 1.*edgetpu_compiler"):
        make_deltas(*draft("2", tflite=NEW, edgetpu=b"old"), bases)
    assert make_deltas(*draft("2", tflite=NEW, edgetpu=b"new"), bases)
    assert make_deltas(*draft("2", tflite=changed(500), edgetpu=b"old"), bases)


@pytest.mark.slow
def test_deltas_are_stored_beside_the_variants(tmp_path):
    base = package(tmp_path, "1", tflite=changed(500))
    made, kinds = draft("2", tflite=NEW)
    made, deltas = add_deltas(made, make_deltas(made, kinds, [base]))
    write_package(tmp_path / "2", made, kinds, deltas)
    files = PackageFolder(str(tmp_path))
    for sha256, data in deltas.items():
        assert files.read(sha256) == data
    (path,) = (tmp_path / "2").glob("*.delta")
    path.unlink()
    with pytest.raises(Exception, match="which is missing"):
        read_package(tmp_path / "2")
