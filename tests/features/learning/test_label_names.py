"""The names of labels: their spellings, and what cannot be one."""

import pytest

from flockmq.features.learning.label_names import label_key, name_problem, normalise_label


@pytest.mark.parametrize(
    "other", ["drill", " Drill ", "DRILL", "drill\n", "\tdrill\u00a0", "\u3000drill"]
)
def test_case_and_spaces_around_a_name_do_not_matter(other):
    assert label_key(other) == label_key("Drill")


def test_spellings_in_unicode_do_not_matter():
    for one, other in (("Tür", "Tu\u0308r"), ("STRASSE", "straße"), ("gate  open", "Gate\nopen")):
        assert label_key(one) == label_key(other)
    for one, other in (
        ("pump 2", "\uff50ump\u3000\uff12"),  # as Japanese keyboards write it
        ("می\u200cچکد", "میچکد"),
        ("👩\u200d🔧", "👩🔧"),
        ("ΟΔΟΣ", "οδος"),
    ):
        assert label_key(one) == label_key(other)
        assert not name_problem(normalise_label(one))
    assert normalise_label(" Tu\u0308r  offen ") == "Tür offen"
    assert label_key("saw") != label_key("saws")


@pytest.mark.parametrize(
    ("name", "reason"),
    [
        ("", "is empty"),
        (" \n", "is empty"),
        ("\u200d", "is empty"),
        ("x" * 33, "has 33 characters, and the limit is 32"),
        ("a\0b", "cannot be printed"),
        ("\u202eevil", "cannot be printed"),
        ("\ud800", "cannot be printed"),
    ],
)
def test_unusable_name_has_a_reason(name, reason):
    assert reason in name_problem(normalise_label(name))


def test_usual_names_are_accepted():
    for name in ("x", "x" * 32, "gate open", "Lager defekt (links)", "門が開いた", "🚪"):
        assert not name_problem(normalise_label(name))
