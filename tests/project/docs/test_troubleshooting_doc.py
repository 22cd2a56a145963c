"""docs/troubleshooting.md quotes messages as flockmq prints them, so that a search finds them."""

import re

from tests.support.paths import ROOT

PAGE = (ROOT / "docs" / "troubleshooting.md").read_text()


def source():
    """The source of the program, with each string on one line."""
    paths = (path for folder in ("agent", "broker") for path in (ROOT / folder).rglob("*.py"))
    text = "\n".join(path.read_text() for path in paths)
    return re.sub(r"""["']\s*\n\s*f?["']""", "", text)


def test_quoted_messages_are_those_of_the_program():
    rows = re.findall(r"^\| (?!message)([^|]+) \|", PAGE, re.MULTILINE)
    quoted = {quote for row in rows for quote in re.findall(r"`(.+?)`(?=,? |,|$)", row)}
    assert len(quoted) > 30
    text = source()
    patterns = {
        quote: ".*".join(re.escape(part.strip()) for part in quote.split("...")) for quote in quoted
    }
    assert [quote for quote, pattern in patterns.items() if not re.search(pattern, text)] == []
