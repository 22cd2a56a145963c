"""What a text means."""

import pytest

from flockmq_agent.contract.text.written_values import Notation, value_of


@pytest.mark.parametrize(
    ("text", "number"),
    [
        ("21.5", 21.5),
        (" 21.50\r\n", 21.5),
        ("-3", -3),
        ("+5", 5),
        ("0", 0),
        ("-0.0", 0),
        (".95", 0.95),
        ("-.95", -0.95),
        ("5.", 5),
        ("021.5", 21.5),
        ("0.30000000000000004", 0.30000000000000004),
        ("123456789012345", 123456789012345),
        ("\u22125,3", -5.3),
        ("21,5", 21.5),
        ("0,950", 0.95),
        ("1234,567", 1234.567),
        ("1.234", 1.234),
        ("1.234,5", 1234.5),
        ("1,234.5", 1234.5),
        ("1,234,567.25", 1234567.25),
        ("1'234.5", 1234.5),
        ("1\u202f234\u202f567,5", 1234567.5),
        ("12\u00a0345", 12345),
        ("1e-05", 1e-05),
        ("1e3", 1000),
        ("1.500000e+00", 1.5),
        ("1.0E10", 1e10),
    ],
)
def test_plain_number(text, number):
    found = value_of(text)
    assert found == number
    assert isinstance(found, int) is text.strip().lstrip("+-").replace("\u00a0", "").isdecimal()


@pytest.mark.parametrize(
    "text",
    [
        "00214", "007", "1234567890123456", "89490200000123456789", "+4915112345678",
        "83120E45", "8312E046", "8E123456", "100E45", "12E123", "04A3B2C1", "7E-", "12-45",
        "1,250", "100,200,300", "192.168.100", "1.10.1", "10:30", "2026-12-23", "21.5 °C", "12 345", "1_000", "0x1F",
        "1,23,456", "1.2.3,4", ",", ".", "-", "e5", "off", "true", "٢١", "1e999", "1.5,",
    ],
)  # fmt: skip
def test_text_that_is_or_may_be_something_else_stays_as_it_is(text):
    assert value_of(text) == text


def test_switches_and_missing_values():
    assert [value_of(text) for text in ("ON", "OFF", "nan", " ", "None")] == [
        True, False, None, None, None,
    ]  # fmt: skip


@pytest.mark.parametrize(
    ("shown", "text", "number"),
    [
        ("0,950", "1,250", 1.25),
        ("12,5", "1.250", 1250),
        ("12,5", "1.234.567", 1234567),
        ("1.234,5", "1,250", 1.25),
        ("21.5", "1,250", 1250),
        ("1,234.5", "1,234,567", 1234567),
        ("12", "1,250", None),
        ("12", "1.250", 1.25),
        ("error", "1,250", None),
    ],
)
def test_one_value_shows_what_the_marks_of_another_mean(shown, text, number):
    notation = Notation()
    notation.note(shown)
    assert notation.number(text) == number
    assert bool(notation.ambiguity(text)) is (number is None)


def test_marks_that_contradict_each_other_show_nothing():
    notation = Notation()
    for text in ("21,5", "21.5", "21,5"):
        notation.note(text)
    assert notation.number("1,250") is None
    assert notation.ambiguity("1,250") == "may be 1.250 or 1250"
    assert notation.number("1.250") == 1.25
    assert Notation(",").number("1,250") == 1.25
    assert Notation(",").number("1.250") == 1250


@pytest.mark.parametrize("shown", ["04A3B2C1", "00214", "83120E45"])
def test_ids_with_digits_only_stay_text_beside_others(shown):
    notation = Notation()
    assert notation.number("10214") == 10214
    assert notation.note(shown)
    assert notation.number("10214") is None
    assert notation.number("21.5") == 21.5


def test_off_is_a_mode_beside_others():
    notation = Notation()
    found = []
    for text in ("OFF", "HEAT", "OFF", "HEAT", "AUTO", "OFF"):
        notation.note(text)
        found.append(value_of(text, notation))
    assert found == [False, "HEAT", False, "HEAT", "AUTO", "OFF"]


def test_what_measures_has_no_ids():
    notation = Notation()
    for text in ("21.5", "00000000"):
        notation.note(text)
    assert notation.number("21") == 21
