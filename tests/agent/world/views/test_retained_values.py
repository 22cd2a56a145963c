"""The users' retained values that models and rules read."""

import pytest

from flockmq_agent.contract.limits import PAYLOAD_BYTES_MAX
from flockmq_agent.world.views.retained_values import RetainedValues


@pytest.mark.parametrize(
    ("payload", "expected"),
    [
        (b"7", {"goal": 7}),
        (b'\xef\xbb\xbf{"x": [1]}', {"goal": {"x": [1]}}),
        (b" north\n", {"goal": "north"}),
        (b"", {}),
        (b"\xff", {}),
        (b"[" * 40 + b"]" * 40, {}),
        (b"x" * (PAYLOAD_BYTES_MAX + 1), {}),
    ],
    ids=["digit", "byte order mark", "text", "deleted", "binary", "too deep", "too long"],
)
def test_payload_is_json_or_text_and_an_unreadable_one_deletes_the_value(payload, expected):
    values = RetainedValues()
    values.watch("goal")
    values.set("goal", b"1")
    values.watch("goal")
    assert values.frozen() == {"goal": 1}
    values.set("goal", payload)
    assert values.frozen() == expected
