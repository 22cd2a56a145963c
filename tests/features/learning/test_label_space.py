"""Vectors of features: what they keep apart, and files of labels that are damaged or foreign."""

import msgspec
import numpy as np
import pytest

from flockmq.features.learning.label_space import (
    FEATURES_MAX,
    MAKER_LABELS_MAX,
    VALUES_MAX,
    LabelFileError,
    LabelSpace,
)


def examples(features, labels=3, count=12, noise=0.3, seed=1):
    """Return examples of labels that differ in all features."""
    random = np.random.default_rng(seed)
    return {
        f"label {number}": random.normal(size=features)
        + noise * random.normal(size=(count, features))
        for number in range(labels)
    }


def nearest(space, means, features):
    vector = space.vector(features)
    return min(means, key=lambda name: np.linalg.norm(means[name] - vector))


def recognised(space, known, means=None):
    """Return the share of examples that are nearest to the mean of their own label."""
    means = means or space.means
    found = [nearest(space, means, each) == name for name in known for each in known[name]]
    return np.mean(found)


@pytest.mark.slow
@pytest.mark.parametrize("features", [2, 128, FEATURES_MAX])
def test_labels_are_told_apart_with_any_number_of_features(features):
    known = examples(features)
    space = LabelSpace.fitted(known)
    assert (space.features, space.values) == (features, min(features, VALUES_MAX))
    assert recognised(space, known) > 0.9
    # Those that are taught later differ in other directions than the maker's examples.
    new = examples(features, labels=4, seed=2)
    for vectors in (space, LabelSpace.unfitted(features)):
        taught = {name: np.mean([vectors.vector(x) for x in new[name]], axis=0) for name in new}
        assert recognised(vectors, new, taught) > (0.9 if features > 2 else 0.6)


def test_one_feature_is_enough():
    known = {"off": np.zeros((5, 1)) + np.arange(5)[:, None] / 10, "on": np.full((5, 1), 7.0)}
    space = LabelSpace.fitted(known)
    assert recognised(space, known) == 1
    assert LabelSpace.unfitted(1).vector([-3.0]) == [-1.0]


def test_units_of_features_do_not_matter():
    known, new = examples(6), examples(6, seed=2)
    units = np.array([1e6, 1e-6, 1, 1e3, 1, 1e-3])
    space = LabelSpace.fitted(known)
    other = LabelSpace.fitted({name: each * units for name, each in known.items()})
    for each in np.concatenate([*known.values(), *new.values()]):
        assert np.allclose(space.vector(each), other.vector(each * units), atol=1e-3)


def test_constant_features_do_no_harm():
    known = examples(8)
    for each in known.values():
        each[:, :4] = [0, 0.1, -5e5, 1e-9]
    space = LabelSpace.fitted(known)
    assert recognised(space, known) > 0.9
    moved = {name: each + np.eye(8)[0] * 1e-3 for name, each in known.items()}
    assert recognised(space, moved) > 0.9


def test_one_example_or_one_label_is_enough():
    single = {name: each[:1] for name, each in examples(8).items()}
    assert recognised(LabelSpace.fitted(single), single) == 1
    alone = LabelSpace.fitted({"drill": examples(8)["label 0"]})
    assert [*alone.means] == ["drill"]
    least = LabelSpace.fitted({"drill": np.ones((1, 8))})
    assert np.isfinite(least.vector(np.zeros(8))).all()
    assert not least.vector(np.ones(8)).any()


def test_vectors_have_a_length_of_at_most_1():
    for space in (LabelSpace.fitted(examples(8)), LabelSpace.unfitted(8), LabelSpace.unfitted(600)):
        for scale in (0, 1e-30, 1, 1e20):
            vector = space.vector(np.full(space.features, scale))
            assert vector.dtype == np.float32
            assert np.linalg.norm(vector.astype(float)) <= 1 + 1e-6


@pytest.mark.parametrize(
    ("features", "reason"),
    [
        ([1, 2, np.nan], "NaN, infinite or too large"),
        ([1, 2, np.inf], "NaN, infinite or too large"),
        ([1, 2, 1e300], "NaN, infinite or too large"),
        ([1, 2], "the model gives 2 features, but 3 are expected"),
        ([[1, 2], [3, 4]], "gives 4 features"),
        ([], "gives 0 features"),
        (["a", "b", "c"], "could not convert"),
    ],
)
def test_wrong_features_are_refused(features, reason):
    for space in (LabelSpace.fitted(examples(3)), LabelSpace.unfitted(3)):
        with pytest.raises(ValueError, match=reason):
            space.vector(np.array(features))


@pytest.mark.slow
def test_file_of_labels_survives_encoding():
    space = LabelSpace.fitted(examples(200, labels=1_000, count=2))
    read = LabelSpace.decode(space.encode())
    assert read.id("a" * 64) == space.id("a" * 64) != space.id("b" * 64)
    assert read.encode() == space.encode()
    assert len(read.means) == 1_000


@pytest.mark.slow
def test_same_examples_give_the_same_file():
    """Otherwise lessons of devices would not fit after the operator has packed the version again."""
    assert LabelSpace.fitted(examples(300)).encode() == LabelSpace.fitted(examples(300)).encode()
    assert LabelSpace.unfitted(300).id("") == LabelSpace.unfitted(300).id("")


def changed(**fields):
    """Return a file of two features and one label with other fields."""
    four = np.ones(2, "<f4").tobytes()
    usual = {"format": 1, "offset": four, "matrix": four * 2, "means": {"drill": four}}
    return msgspec.msgpack.encode([*(usual | fields).values()])


NAN = np.full(2, np.nan, "<f4").tobytes()
WRONG = {
    "not a label file": b"",
    "not a label file: .*": b"\x93\x01",
    "not a label file: Expected": msgspec.msgpack.encode({"labels": 1}),
    "its format is 2": changed(format=2),
    "does not fit its offset": changed(matrix=bytes(12)),
    "does not fit its offset$": changed(offset=b""),
    "its matrix does not fit": changed(offset=bytes(4), matrix=bytes(4 * VALUES_MAX + 4)),
    "a label does not fit its matrix": changed(means={"drill": bytes(4)}),
    "an array is cut off": changed(offset=bytes(7)),
    "not a finite number": changed(means={"drill": NAN}),
    "length <= 32": changed(means={"x" * 33: bytes(8)}),
    f"length <= {MAKER_LABELS_MAX}": changed(means={str(at): bytes(8) for at in range(1_501)}),
}


@pytest.mark.parametrize("reason", WRONG)
def test_damaged_or_foreign_file_is_refused_with_a_reason(reason):
    assert LabelSpace.decode(changed()).features == 2
    with pytest.raises(LabelFileError, match=reason) as raised:
        LabelSpace.decode(WRONG[reason])
    assert "\n" not in str(raised.value)


def test_no_damage_raises_anything_else():
    whole = bytearray(LabelSpace.fitted(examples(3)).encode())
    random = np.random.default_rng(1)
    for at in random.integers(len(whole), size=300):
        damaged = whole.copy()
        damaged[at] ^= 1 << int(random.integers(8))
        for data in (bytes(damaged), bytes(whole[:at])):
            try:
                LabelSpace.decode(data)
            except LabelFileError:
                continue
