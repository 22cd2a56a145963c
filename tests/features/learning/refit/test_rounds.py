"""The rounds of a refit on virtual time. Accuracy is judged by the written file, on pictures that no device has."""

import msgspec
import numpy as np
import pytest

from flockmq.features.learning.examples import ExampleFolder
from flockmq.features.learning.refit.messages import (
    Counted,
    Fitted,
    Matrix,
    Quality,
    Verified,
)
from flockmq.features.learning.refit.next_version import next_version
from flockmq.features.learning.refit.outcome import NoRefitError, Outcome
from flockmq.models.packing.builder import load
from tests.features.learning.refit.classifiers import (
    FILES,
    NAMES,
    SATURATING_FILES,
    accuracy,
    input_of,
    package,
    pictures,
    tflite,
)
from tests.features.learning.refit.virtual_devices import WITHIN_S, VirtualFleet, fitter_of

UNPROTECTED = "with fewer than 4 devices, nothing protects against one that lies"
SWAPS = {"relabel": lambda shown: (shown + 1) % 4}


@pytest.fixture
def small(tmp_path):
    return package(tmp_path, tflite("uint8"))


def gain(fleet):
    """Refit, and return by how much the new file is more accurate."""
    outcome = fleet.refit()
    assert not outcome.objection
    new = next_version(fleet.package, "2", outcome.classes, outcome.change)
    ((kind, data),) = new.contents.items()
    return accuracy(load(data, "new", kind)) - accuracy(load(fleet.package.read(kind), "old", kind))


def on_updates(change):
    def tamper(result):
        return Fitted(change(result.update)) if isinstance(result, Fitted) else result

    return tamper


def times(factor):
    return on_updates(
        lambda update: Matrix(
            abs(factor) * update.scale,
            (np.sign(factor) * np.frombuffer(update.values, "<f2")).astype("<f2").tobytes(),
        )
    )


@pytest.mark.slow
def test_seven_devices_improve_the_model_and_work_in_parallel(tmp_path, small):
    fleet = VirtualFleet(tmp_path, small, 7, 30)
    for device in fleet.devices.values():
        device.job_s = 60

    assert gain(fleet) > 0.2
    assert fleet.now_s < 7 * 70
    assert fleet.has_said("round 5 of 5: 7 of 7 devices") and not fleet.has_said(UNPROTECTED)


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("name", SATURATING_FILES)
@pytest.mark.parametrize("devices", [1, 4])
def test_classes_do_not_tie_where_quantised_logits_saturate(tmp_path, name, devices):
    small = package(tmp_path, SATURATING_FILES[name]())
    outcome = VirtualFleet(tmp_path, small, devices, 160 // devices).refit()

    ((kind, data),) = next_version(small, "2", outcome.classes, outcome.change).contents.items()

    assert accuracy(load(data, "new", kind)) > 0.9


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("name", FILES)
@pytest.mark.parametrize("source", ["answers", "lessons"])
def test_one_device_improves_each_kind_of_file_and_is_unprotected(tmp_path, name, source):
    small = package(tmp_path, FILES[name]())
    fleet = VirtualFleet(tmp_path, small, 1, 150 if source == "answers" else 0)
    if source == "lessons":
        folder = ExampleFolder(tmp_path / "lessons")
        for picture, best in zip(*pictures(150), strict=True):
            folder.add(NAMES[best], "", 0, [{"image": input_of(picture)}])
        fleet.devices["d0"].fitter = fitter_of(tmp_path, small)

    assert gain(fleet) > 0.2
    assert sum(UNPROTECTED in each for each in fleet.said) == 1


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("factor", [-10, 1e20])
@pytest.mark.parametrize("devices", [4, 7])
def test_huge_update_is_trimmed(tmp_path, small, devices, factor):
    fleet = VirtualFleet(tmp_path, small, devices)
    fleet.devices["d2"].tamper = times(factor)

    assert gain(fleet) > 0.2


@pytest.mark.slow
def test_two_of_seven_may_swap_all_labels(tmp_path, small):
    assert gain(VirtualFleet(tmp_path, small, 7, d0=SWAPS, d4=SWAPS)) > 0.2


@pytest.mark.slow
@pytest.mark.parametrize("factor", [-10, 1e20])
def test_liar_among_three_spoils_the_refit_but_gets_no_package(tmp_path, small, factor):
    fleet = VirtualFleet(tmp_path, small, 3)
    praise = Verified(99, Quality(0, 2.0), Quality(99, 0.0))
    fleet.devices["d0"].tamper = lambda result: (
        praise if isinstance(result, Verified) else times(factor)(result)
    )

    assert fleet.refit().objection == "only 1 of 3 devices have improved"
    assert fleet.has_said(UNPROTECTED)


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize(
    ("tamper", "sentence"),
    [
        (
            on_updates(lambda update: Matrix(1.0, b"\0\x7e" + update.values[2:])),
            " in round 1 of 5: it has sent NaN",
        ),
        (
            on_updates(lambda update: Matrix(1.0, update.values[2:])),
            " in round 1 of 5: it has sent weights of another",
        ),
        (
            lambda _: Counted({0: 50, 1: 50}, 20),
            " in round 1 of 5: it has answered a different request",
        ),
        (lambda _: Counted({4: 50}, 10), ": it lists classes that the model does not have"),
        (lambda _: Counted({0: 0}, 10), ": it has too few usable examples (0 of 10)"),
    ],
)
def test_device_that_sends_nonsense_is_left_out(tmp_path, small, tamper, sentence):
    fleet = VirtualFleet(tmp_path, small, 5)
    fleet.devices["d1"].tamper = tamper

    assert gain(fleet) > 0.2
    assert fleet.has_said(f"d1 is left out{sentence}")


@pytest.mark.slow
def test_device_that_claims_many_examples_does_not_choose_the_classes(tmp_path, small):
    fleet = VirtualFleet(tmp_path, small, 4)
    claim = Counted({0: 1_000_000}, 9)
    fleet.devices["d1"].tamper = lambda result: claim if isinstance(result, Counted) else result

    assert fleet.refit().classes.tolist() == [0, 1, 2, 3]


@pytest.mark.slow
def test_others_go_on_if_a_device_leaves_between_rounds(tmp_path, small):
    fleet = VirtualFleet(tmp_path, small, 4)
    fleet.devices["d3"].answers = lambda request: request.number < 3

    assert gain(fleet) > 0.2
    assert fleet.has_said("d3 is left out in round 3 of 5: it does not answer")
    assert fleet.has_said(UNPROTECTED)


@pytest.mark.slow
def test_lost_calls_are_repeated(tmp_path, small):
    fleet = VirtualFleet(tmp_path, small, 4)
    calls = []
    fleet.devices["d0"].answers = lambda request: calls.append(request) or len(calls) % 2 == 0

    assert len(fleet.refit().verified) == 4


@pytest.mark.slow
def test_slow_device_costs_one_time_limit(tmp_path, small):
    fleet = VirtualFleet(tmp_path, small, 4)
    fleet.devices["d0"].job_s = 1e9

    assert set(fleet.refit().counted) == {"d1", "d2", "d3"}
    assert WITHIN_S < fleet.now_s < WITHIN_S + 100
    assert fleet.has_said("d0 is left out: it has not finished in 600 s")


@pytest.mark.slow
def test_outage_does_not_make_a_minority_decide(tmp_path, small):
    fleet = VirtualFleet(tmp_path, small, 4)
    for name in ("d0", "d1"):
        fleet.devices[name].answers = lambda request: request.number < 2
    with pytest.raises(NoRefitError, match="only 2 of 4 devices are left"):
        fleet.refit()

    for name in ("d0", "d1"):
        fleet.devices[name].answers = lambda request: request.number < 6
    assert fleet.refit().objection == "only 2 of 4 devices have improved"


@pytest.mark.long
@pytest.mark.parametrize("devices", [1, 5])
def test_teacher_that_guesses_gives_no_package(tmp_path, small, devices):
    guesses = {"relabel": lambda shown: np.random.default_rng(shown).integers(4, size=len(shown))}
    fleet = VirtualFleet(tmp_path, small, devices, 400 // devices, each=guesses)

    assert "devices have improved" in fleet.refit().objection


@pytest.mark.slow
@pytest.mark.parametrize(
    ("count", "classes", "reason"),
    [
        (5, None, "all devices are left out"),
        (40, None, "are 40 usable examples, and a refit needs 100"),
        (100, [2], "only one class"),
    ],
)
def test_examples_that_teach_too_little_are_refused(tmp_path, small, count, classes, reason):
    fleet = VirtualFleet(tmp_path, small, 1, count, each={"classes": classes})
    with pytest.raises(NoRefitError, match=reason):
        fleet.refit()


def outcome_of(*verified):
    counted = {str(at): Counted({0: 50}, 10, teacher_share=0.2) for at in range(len(verified))}
    return Outcome(None, None, counted, dict(zip(counted, verified, strict=True)))


def test_lower_error_does_not_excuse_fewer_right_answers():
    calibrated = Verified(10, Quality(6, 0.9), Quality(5, 0.6))
    better = msgspec.structs.replace(calibrated, after=Quality(8, 0.3))

    assert (
        outcome_of(calibrated, calibrated, better).objection
        == "2 of 3 devices give fewer right answers"
    )
    assert not outcome_of(calibrated, better, better).objection


def test_share_of_questions_falls_with_the_mistakes():
    halved = Verified(10, Quality(2, 1.0), Quality(6, 0.5))
    flawless = Verified(10, Quality(10, 0.2), Quality(10, 0.1))

    assert outcome_of(halved).teacher_shares() == pytest.approx((0.2, 0.1))
    assert outcome_of(flawless).teacher_shares() == pytest.approx((0.2, 0.2))
