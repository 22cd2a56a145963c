"""`[[rule]]` of device.toml, and how mistakes in it are explained."""

import pytest

from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.core.config.device_config import load
from tests.agent.core.config.device_toml import written

GAS = {"name": '"gas"', "when": '"sensor/+/+/ppm"', "above": "10_000"}


def device_toml(tmp_path, *rules):
    lines = ['device = "a"']
    for rule in rules:
        lines += ["[[rule]]", *(f"{key} = {value}" for key, value in rule.items() if value)]
    return written(tmp_path, "\n".join(lines))


def test_rule_needs_a_name_values_and_a_condition(tmp_path):
    (rule,) = load(device_toml(tmp_path, GAS)).rule
    assert (rule.above, rule.until, rule.for_s, rule.publish, rule.pause_s) == (
        10_000,
        None,
        0,
        (),
        10,
    )


@pytest.mark.parametrize(
    "changes",
    [
        {"above": None, "below": "1e3", "until": "2e3"},
        {"above": None, "equals": "true"},
        {"above": None, "equals": '""'},
        {"above": None, "silent_s": "60.0"},
        {"webhook": '"https://user:secret@[::1]:8443/x?y=z"'},
        {"publish": '[{ topic = "home/{device}/{name}/{rule}", off = 0 }]'},
    ],
)
def test_valid_rules(tmp_path, changes):
    load(device_toml(tmp_path, GAS | changes))


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"when": None}, '"when" is missing in .*rule.* number 1'),
        ({"when": '"gas"'}, "rule.* gas: when: gas begins with"),
        ({"above": None}, "has no condition; write one of above, below"),
        ({"below": "5"}, "has above and below; write one"),
        ({"publish": '[{ topic = "x", on = { a = 1 } }]'}, 'a number, text in "quotes", true or false,'),
        ({"above": '"much"'}, '"above" .* must be a number'),
        ({"above": "nan"}, "nan"),
        ({"above": "inf"}, '"above"'),
        ({"until": "20_000"}, "`until` is greater than `above`"),
        ({"above": None, "below": "5", "until": "4"}, "`until` is less than `below`"),
        ({"above": None, "equals": '"x"', "until": "4"}, "`until` needs `above` or `below`"),
        ({"when": '"status/+/state"', "above": None, "silent_s": "9"}, "published on changes only"),
        ({"when": '"count/x"', "above": None, "silent_s": "9"}, "published on changes only"),
        ({"for_s": "-1"}, '"for_s"'),
        ({"pause_s": "-1"}, '"pause_s" .* must be a number >= 0$'),
        ({"webhook": '"gas.example/x"'}, "webhook is not a valid URL"),
        ({"webhook": '"ftp://a/x"'}, "webhook is not a valid URL"),
        ({"webhook": '"http://a:99999/x"'}, "webhook is not a valid URL"),
        ({"webhook": '"http:// a/x"'}, "webhook is not a valid URL"),
        ({"publish": '[{ topic = "flock/v1/x", on = 1 }]'}, "below flock/, which flockmq uses"),
        ({"publish": '[{ topic = "mesh/x", on = 1 }]'}, "below mesh/"),
        ({"publish": '[{ topic = "local/flockmq/remove", on = 1 }]'}, "below local/"),
        ({"publish": '[{ topic = "$SYS/x", on = 1 }]'}, r"below \$SYS/"),
        ({"publish": '[{ topic = "{device}/x", on = 1 }]'}, "begins with a placeholder"),
        ({"publish": '[{ topic = "x/{value}", on = 1 }]'}, "a placeholder other than {rule}, {device}, {name}"),
        ({"publish": '[{ topic = "x/#", on = 1 }]'}, "wildcard"),
        ({"publish": '[{ topic = "", on = 1 }]'}, "empty"),
        ({"publish": '[{ topic = "x" }]'}, "neither `on` nor `off`"),
        ({"publish": '[{ topic = "x", on = [] }]'}, '"on"'),
        ({"publsh": "[]"}, 'did you mean "publish"'),
    ],
)  # fmt: skip
def test_mistakes_are_explained_in_one_line(tmp_path, changes, reason):
    with pytest.raises(ConfigError, match=reason) as error:
        load(device_toml(tmp_path, GAS | changes))
    assert "\n" not in str(error.value)


def test_names_are_unique(tmp_path):
    with pytest.raises(ConfigError, match="gas is configured twice; rename one"):
        load(device_toml(tmp_path, GAS, GAS))


def test_64_rules_are_the_most(tmp_path):
    rules = [GAS | {"name": f'"r-{number}"'} for number in range(65)]
    assert len(load(device_toml(tmp_path, *rules[:64])).rule) == 64
    with pytest.raises(ConfigError, match=r'"rule" .*64'):
        load(device_toml(tmp_path, *rules))
