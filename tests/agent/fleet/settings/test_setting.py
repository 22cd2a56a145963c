"""What may be a setting, and what people are told otherwise."""

import msgspec
import pytest

from flockmq_agent.contract.errors import SettingError
from flockmq_agent.fleet.settings.setting import (
    VALUE_BYTES_MAX,
    Setting,
    check_name,
    encode_value,
    read_setting,
)


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("5", b"5"),
        ("[1e3, 100e3, 1.5E-7, 21.125]", b"[1000.0,100000.0,1.5e-07,21.125]"),
        (' {"a": [1.5, null], "b": "\\u00e9"} ', '{"a":[1.5,null],"b":"é"}'.encode()),
        ("123456789012345678901234567890", b"123456789012345678901234567890"),
        ("\ufefftrue", b"true"),
        ("null", b"null"),
    ],
)
def test_any_json_is_a_value(text, value):
    assert encode_value(text) == value
    setting = Setting("town", "speed", 1, 0, msgspec.Raw(value))
    assert read_setting(msgspec.json.encode(setting)).read() == setting.read()


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("slow", """needs quotes, also for the shell: '"slow"'"""),
        ("", "the value is not JSON"),
        ("28,5", "; use a decimal point, as in 30.5"),
        ("10 000", "no thousands separator"),
        (".5", """; write 0.5, or '".5"' for text"""),
        ("don't", """for the shell: '"don'"'"'t"'"""),
        ("False", "; write false"),
        (
            "{above: 9}",
            """; write "quotes" around names and texts, and for the shell '...' around the whole""",
        ),
        ("83120E45", """83120E45 may be an id; write '"83120E45"' for text, or 8.312e+49"""),
        ('{"card": 8312E046}', "8312E046 may be an id"),
        ("NaN", "NaN is not a number in JSON"),
        ("[-Infinity]", "-Infinity is not a number"),
        ("1e999", "1e999 is not a number"),
        ('"\\ud800"', "the value is not JSON"),
        ("{'a': 1}", "the value is not JSON"),
        ("[" * 100_000, "nested too deep"),
        (f'"{"x" * VALUE_BYTES_MAX}"', "16,386 bytes, and the limit is 16,384"),
    ],
)
def test_other_values_are_refused_with_the_remedy(text, reason):
    with pytest.raises(SettingError) as error:
        encode_value(text)
    assert reason in str(error.value)
    assert len(str(error.value)) < 400


@pytest.mark.parametrize(
    ("name", "advice"),
    [("Speed", "write speed"), ("max speed_1", "write max-speed-1"), ("", "a-z"), ("é", "a-z")],
)
def test_invalid_names_are_refused_with_a_better_one(name, advice):
    with pytest.raises(SettingError) as error:
        check_name(name)
    assert str(error.value).endswith(advice) or advice == "a-z"


@pytest.mark.parametrize(
    "manifest",
    [b"{}", b'{"site":"t","name":"a","counter":0,"made_ms":0,"value":1}', b"[" * 100_000],
)
def test_invalid_manifests_are_no_settings(manifest):
    with pytest.raises(SettingError):
        read_setting(manifest)
