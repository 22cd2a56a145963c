"""The judge of a return lets a restarted rover fetch its old picture, but never go back to it."""

from unittest.mock import Mock

import pytest

from sim.lives.return_judge import ReturnJudge, Truth

OLD = {"dog": 1.0, "cart": 1.0}
PRESENT = {"cart": 3.0}


@pytest.mark.parametrize(
    ("lost", "pictures", "ghosts"),
    [
        pytest.param(OLD, [{"dog": 1.0}, OLD, PRESENT], [], id="old picture, then the present"),
        pytest.param({}, [OLD], ["dog", "cart"], id="no companion"),
        pytest.param(OLD, [{"cart": 2.0}], ["cart"], id="missed event"),
        pytest.param(OLD, [PRESENT, OLD | PRESENT], ["dog"], id="after the present"),
        pytest.param(OLD, [OLD, {"cart": 1.0}, OLD], ["dog"], id="after its removal"),
    ],
)
def test_ghosts_of_a_restarted_rover(lost, pictures, ghosts):
    truth = Truth("scout")
    for at_s, places in enumerate([OLD, {"dog": None, "cart": 2.0}, PRESENT]):
        for obstacle, y_m in places.items():
            truth.note(obstacle, y_m, at_s)
    judge = ReturnJudge(Mock(ledger=Mock(now=lambda: 10)), Mock(read=lambda _: {}), truth, lost)
    for picture in pictures:
        judge._compare(picture, is_due=False)
    assert list(judge._findings) == [("ghost", each) for each in ghosts]
