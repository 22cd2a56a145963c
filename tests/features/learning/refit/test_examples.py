"""Which examples a device keeps, and which of them a refit uses."""

import asyncio
import re
from contextlib import asynccontextmanager

import numpy as np
import pytest

from flockmq.features.learning.examples import ExampleFolder
from flockmq.features.learning.refit import answer_folder
from flockmq.features.learning.refit.answer_folder import AnswerFolder
from flockmq.features.learning.refit.classifier import version_id
from flockmq.features.learning.refit.keeper import AnswerKeeper
from flockmq.features.learning.refit.messages import Count
from flockmq.features.offloading.teacher_answer import TeacherAnswer
from tests.features.learning.refit.classifiers import (
    SHAPE,
    input_of,
    onnx,
    package,
    pictures,
    tflite,
)
from tests.features.learning.refit.virtual_devices import fitter_of, keep_answers


@pytest.fixture
def small(tmp_path):
    return package(tmp_path, tflite("uint8"))


@asynccontextmanager
async def keeping(folder, count_max):
    """Yield a function that gives a running keeper an answer, and the keeper."""
    keeper = AnswerKeeper(folder / "answers", count_max)

    async def answer(draft, picture, scores=(0, 1, 0, 0), best=1):
        keeper.keep(TeacherAnswer(draft, input_of(picture), np.float32(scores), best, "large", "1"))
        await asyncio.sleep(1)

    task = asyncio.create_task(keeper.run())
    try:
        yield answer, keeper
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


def numbers(folder):
    return [int(each.path.stem) for each in AnswerFolder(folder / "answers").answers]


def counted(folder, small):
    return fitter_of(folder, small).do(Count(version_id(small.draft)))


@pytest.mark.virtual_time
async def test_full_device_replaces_one_answer_a_minute_also_after_a_restart(tmp_path, small):
    some = iter(pictures(20)[0])
    async with keeping(tmp_path, 3) as (answer, _):
        for _ in range(6):
            await answer(small.draft, next(some))
        assert numbers(tmp_path) == [1, 2, 3]
        await asyncio.sleep(60)
        for _ in range(3):
            await answer(small.draft, next(some))
        assert numbers(tmp_path) == [2, 3, 4]

    async with keeping(tmp_path, 2) as (answer, _):
        await answer(small.draft, next(some))
    assert numbers(tmp_path) == [4, 5]


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_answers_for_a_new_version_displace_the_others_at_once(tmp_path, small):
    other = package(tmp_path, onnx(), version="2")
    some, shown = pictures(5)
    keep_answers(tmp_path, small.draft, some[:3], shown[:3])
    async with keeping(tmp_path, 3) as (answer, _):
        for picture in some[3:]:
            await answer(other.draft, picture)

    found = counted(tmp_path, other)
    assert (found.examples, found.unused) == (2, ("not used: answers for another version (1)",))


@pytest.mark.virtual_time
async def test_answers_are_bounded_in_bytes(tmp_path, small, monkeypatch):
    monkeypatch.setattr(answer_folder, "ANSWER_BYTES_MAX", 10_000)
    async with keeping(tmp_path, 100) as (answer, _):
        for picture in pictures(8)[0]:
            await answer(small.draft, picture)
            await asyncio.sleep(60)

    assert 7_000 < sum(each.stat().st_size for each in (tmp_path / "answers").iterdir()) <= 10_000
    assert numbers(tmp_path)[-1] == 8


@pytest.mark.virtual_time
async def test_covered_camera_displaces_one_answer(tmp_path, small):
    keep_answers(tmp_path, small.draft, *pictures(5))
    async with keeping(tmp_path, 5) as (answer, _):
        for dark in np.random.default_rng(1).integers(8, 12, (20, *SHAPE)):
            await answer(small.draft, dark)
            await asyncio.sleep(60)

    assert numbers(tmp_path) == [2, 3, 4, 5, 6]


@pytest.mark.virtual_time
async def test_scores_are_kept_as_probabilities_unless_the_student_lacks_the_class(tmp_path, small):
    some, _ = pictures(3)
    async with keeping(tmp_path, 5) as (answer, _):
        await answer(small.draft, some[0], np.log([1, 6, 2, 1]))
        await answer(small.draft, some[1], [0.05, 0.3, 0.1, 0.05])
        await answer(small.draft, some[2], [0.1, 0, 0, 0], best=None)

    wanted = [each.read()[1] for each in AnswerFolder(tmp_path / "answers").answers]
    np.testing.assert_allclose(wanted, [[0.1, 0.6, 0.2, 0.1]] * 2, atol=1e-3)


@pytest.mark.virtual_time
async def test_disk_that_cannot_be_written_is_a_problem_until_it_can(tmp_path, small):
    some, _ = pictures(2)
    (tmp_path / "answers").touch()
    async with keeping(tmp_path, 5) as (answer, keeper):
        await answer(small.draft, some[0])
        (problem,) = keeper.problems()
        assert "answers cannot be written" in problem.why

        (tmp_path / "answers").unlink()
        await asyncio.sleep(60)
        await answer(small.draft, some[1])
        assert not [*keeper.problems()]


def test_label_counts_if_it_names_a_class_and_wins_against_the_teacher(tmp_path, small):
    some, _ = pictures(7)
    keep_answers(tmp_path, small.draft, some[:2], [3, 3])
    lessons, inputs = ExampleFolder(tmp_path / "lessons"), [*map(input_of, some)]
    lessons.add("CAT", "", 0, [{"image": each} for each in inputs[1:3]])
    lessons.add("puppy", "", 0, inputs[3:4])
    lessons.add("badger", "", 0, inputs[4:])

    found = counted(tmp_path, small)

    assert found.classes == {0: 2, 1: 1, 3: 1}
    assert set(found.unused) == {
        'not used: taught examples whose label does not match exactly one class of the model, such as "badger" (3)',
        "not used: examples that repeat others (1)",
    }


def test_nan_other_shapes_and_damaged_files_are_not_used(tmp_path):
    small = package(tmp_path, onnx())
    keep_answers(tmp_path, small.draft, *pictures(3))
    (tmp_path / "answers/000000002.npz").write_bytes(b"PK")
    bad = [np.full(SHAPE, np.nan, np.float32), np.full(SHAPE, 3e38, np.float32), np.zeros(5)]
    ExampleFolder(tmp_path / "lessons").add("cat", "", 0, bad)

    found = counted(tmp_path, small)

    assert found.examples == 2
    reasons = " | ".join(found.unused)
    assert "do not fit the model, since inputs.image contains NaN" in reasons
    assert re.search(r"do not fit the model, since inputs\.image [^|]*\b5\b", reasons)
    assert "for which the model or the teacher gives NaN or infinity (1)" in reasons
