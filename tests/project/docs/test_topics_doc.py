"""The table in topics.md equals the one in the code."""

from flockmq_broker.topics.contract import TABLE, Lifetime, TopicClass
from tests.support.paths import ROOT

PAGE = ROOT / "topics.md"


def _row(row: TopicClass) -> list[str]:
    published = "any" if row.name == "local" else "as published"
    lifetime = row.lifetime_ms
    if not isinstance(lifetime, Lifetime):
        lifetime = f"{lifetime // 1000} s" if lifetime else ""
    return [
        row.pattern if row.name == "other" else f"`{row.pattern}`",
        published if row.qos is None else str(row.qos),
        published if row.retained is None else ("yes" if row.retained else "no"),
        row.route.value,
        row.priority.name.lower(),
        str(lifetime),
        row.written_by,
        row.merged_as,
    ]


def test_page_equals_the_table():
    lines = [line for line in PAGE.read_text().splitlines() if line.startswith("|")]
    cells = [[cell.strip() for cell in line.strip("|").split("|")] for line in lines]
    header = [
        "topic",
        "QoS",
        "retained",
        "route",
        "priority",
        "lifetime",
        "written by",
        "merged as",
    ]
    assert cells[0] == header
    assert cells[2:] == [_row(row) for row in TABLE]


def test_lifetimes_are_whole_seconds():
    assert all(
        isinstance(row.lifetime_ms, Lifetime) or row.lifetime_ms % 1000 == 0 for row in TABLE
    )
