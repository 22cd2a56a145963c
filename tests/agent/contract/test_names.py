"""Names that are made from other names."""

import pytest

from flockmq_agent.contract.text.names import as_id, short_hash, shortened
from flockmq_broker.topics.topic_names import is_id

ROOMS = "regulatory--maximum-speed-limit-{}--g1"


@pytest.mark.parametrize(
    ("text", "name"),
    [
        ("Living Room", "living-room"),
        ("0x00158D00036C1821", "0x00158d00036c1821"),
        ("Küche", "kuche"),
        ("Køkken", "kokken"),
        ("Łazienka", "lazienka"),
        ("Straße", "strasse"),
        ("Кухня", "kukhnya"),
        ("Θερμό", "thermo"),
        ("PM2.5 \u00b5g/m\u00b3", "pm2-5-ug-m3"),
        ("Sofa \U0001f6cb", "sofa"),
        ("!-", ""),
    ],
)
def test_letters_become_those_that_look_or_sound_alike(text, name):
    assert as_id(text) == name


def test_letters_without_a_likeness_become_a_number():
    names = [
        as_id(text)
        for text in (
            "台所",
            "寝室",
            "台所 1",
            "台所 2",
            "ห้องครัว",
            "مطبخ",
            "\U0001f6cb",
            "\U0001f6aa",
        )
    ]
    assert len(set(names)) == len(names)
    assert all(map(is_id, names))
    assert names[2].startswith("1-")
    assert as_id("台所") == "bdzuz6", "a number must be the same in all releases"


def test_long_names_keep_start_end_and_their_difference():
    names = [as_id(ROOMS.format(limit)) for limit in (30, 50, 100)]
    assert names[1] == "regulatory-m-gpvdid-limit-50-g1"
    assert all(map(is_id, names))
    assert len({shortened(f"{'x' * 50}{number}{'y' * 50}", 32) for number in range(1000)}) == 1000
    assert shortened("x" * 32, 32) == "x" * 32


def test_number_does_not_depend_on_how_unicode_writes_a_letter():
    assert short_hash("ó") == short_hash("o\u0301") != short_hash("o")
