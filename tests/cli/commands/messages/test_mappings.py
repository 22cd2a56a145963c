"""`flockmq messages map`."""

import pytest

from tests.support.program import assert_one_line, device_toml, run_cli

ROBOT = """
[[sensor]]
name = "eye"
scan = { topics = ["seen"], jq = '[.[] | {kind: "person", x: ., y: 0, frame: "self"}]' }
[[sensor]]
name = "base"
pose = { topics = ["at"], jq = "numbers | {x_m: ., y_m: 2, heading_deg: 90}" }
[floor]
pose = "base-pose"
"""


@pytest.mark.parametrize(
    ("lines", "code", "text"),
    [
        ("other 1\nseen [3]\nat -1\n", 0, "eye: person at (-1.00, 5.00)\nbase: pose at (-1.00, 2.00), heading 1.57\n"),
        ("seen []", 0, "eye: nothing is in view"),
        ("at home", 0, "base: jq gives no result"),
        ("at 4200", 1, "base: refused: the pose"),
        ("seen [3]", 1, "has not arrived yet"),
        ("seen 3\nseen []", 1, "eye: refused: jq fails: Cannot iterate over number (3) (message on seen: 3)"),
    ],
)  # fmt: skip
def test_messages_are_shown_as_the_floor_would_take_them(tmp_path, lines, code, text):
    result = run_cli("messages", "map", "--config", device_toml(tmp_path, ROBOT), given=lines)
    assert (result.code, text in result.out) == (code, True), result


@pytest.mark.parametrize(
    ("toml", "words", "text"),
    [("", "at 1", "no sensor with scan or pose"), (ROBOT, "at", "a topic and a payload"), (ROBOT, "to 1", "seen, at")],
)  # fmt: skip
def test_mistake_is_named(tmp_path, toml, words, text):
    result = run_cli("messages", "map", "--config", device_toml(tmp_path, toml), *words.split())
    assert_one_line(result, text)
