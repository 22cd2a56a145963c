"""What a payload means."""

import json

import pytest

from flockmq.features.mqtt_sensors.payloads import ForeignPayloadError, parsed, values_in
from flockmq_agent.contract.text.written_values import value_of
from tests.features.mqtt_sensors.documented import SHOWN

DEEP = 40


def values_of(payload, fields, field=""):
    content = parsed(payload, has_name=bool(field))
    return values_in(content, fields, field, lambda _, text: value_of(text))


@pytest.mark.parametrize(("topic", "payload", "place", "value"), SHOWN)
def test_documented_payload(topic, payload, place, value):
    del topic
    is_object = payload.startswith("{")
    fields, field = ({"found": place}, "") if is_object else ({}, "found")
    assert values_of(payload.encode(), fields, field) == {"found": value}


@pytest.mark.parametrize(
    ("payload", "value"),
    [
        ("21.5", 21.5),
        ("21,5", 21.5),
        (" -3 \r\n", -3),
        ("412\0", 412),
        ("\ufeff7", 7),
        ("0,125", 0.125),
        ('"21.5"', 21.5),
        ("true", True),
        ("ON", True),
        ("OFF", False),
        ("1e3", 1000),
    ],
)
def test_plain_value(payload, value):
    assert values_of(payload.encode(), {}) == {"value": value}
    assert values_of(payload.encode(), {}, "ppm") == {"ppm": value}


def test_text_that_may_be_something_else_stays_as_it_is():
    sent = {
        "mode": "off",
        "id": "00214",
        "serial": "1234567890123456",
        "at": "10:30",
        "with": "21.5 °C",
        "or": "1,234",
        "card": "83120E45",
        "phone": "+4915112345678",
    }
    assert values_of(json.dumps(sent).encode(), {}) == sent


def test_ids_stay_as_they_were_written():
    for card in ("83120E45", "8312E046", "89490200000123456789", "00214"):
        assert values_of(card.encode(), {}, "id") == {"id": card}
    assert values_of(b'{"sim":89490200000123456789,"n":[18446744073709551615]}', {}) == {
        "sim": "89490200000123456789",
        "n": [18446744073709551615],
    }


def test_one_name_fits_plain_values_and_objects():
    assert (
        values_of(b"412", {}, "ppm") == values_of(b'{"ppm":412,"mv":90}', {}, "ppm") == {"ppm": 412}
    )


def test_values_that_do_not_exist_are_left_out():
    assert values_of(b'{"a":null,"b":NaN,"c":nan,"d":"nan","e":{"f":null},"g":1}', {}) == {"g": 1}
    assert values_of(b'{"a":[1,null,NaN]}', {}) == {"a": [1, None, None]}


@pytest.mark.parametrize(
    ("payload", "says"),
    [
        (b'{"a":1,}', "not valid JSON"),
        (b"Online", "name it with `field`"),
        (b"null", "no value"),
        (b"nan", "no value"),
        (b'{"a":null}', "no value"),
        (b"\xff\xd8\xff\xe0", "not UTF-8 text"),
        (b"83120E45", "name it with `field`"),
        (b'"' + 70_000 * b"x" + b'"', "70,002 bytes, and the limit for a reading is 65,536"),
        (DEEP * b'{"a":' + b"1" + DEEP * b"}", "nested deeper than 32 levels"),
        (60_000 * b"[", "nested too deep"),
        (30_000 * b"[" + 30_000 * b"]", "nested (too )?deep"),  # Python 3.14 can parse it
    ],
)
def test_unclear_payload_is_explained(payload, says):
    with pytest.raises(ForeignPayloadError, match=says) as told:
        values_of(payload, {})
    assert "\n" not in str(told.value)


def test_missing_place_is_explained_with_what_is_there():
    payload = b'{"Time":"x","AM2301":{"Temperature":20}}'
    says = "it has no DS18B20.Temperature; correct `fields`, since the message has Time, AM2301.Temperature"
    with pytest.raises(ForeignPayloadError, match=says):
        values_of(payload, {"celsius": "DS18B20.Temperature"})
    both = {"celsius": "DS18B20.Temperature", "other": "AM2301.Temperature"}
    assert values_of(payload, both) == {"other": 20}
    with pytest.raises(ForeignPayloadError, match="write `field` instead of `fields`"):
        values_of(b"21.5", both)
