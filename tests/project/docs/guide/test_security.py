"""The pages on security name tests that exist, and the rights that the code grants."""

import re

import pytest

from tests.support.paths import ROOT
from tools.rights import with_table

PAGE = (ROOT / "docs" / "features" / "access.md").read_text()
THREATS = (ROOT / "docs" / "developers" / "threats.md").read_text()


@pytest.mark.parametrize("heading", ["## Threats", "### Floods"])
def test_each_threat_names_its_tests(heading):
    section = THREATS.partition(f"\n{heading}\n")[2].partition("\n#")[0]
    _, *rows = re.findall(r"^\| .+", section, re.MULTILINE)
    assert rows
    for row in rows:
        files = re.findall(r"`(tests/\S+)`", row)
        assert files, row
        assert [file for file in files if not (ROOT / file).is_file()] == []


def test_table_of_rights_is_that_of_the_code():
    assert with_table(PAGE) == PAGE, "call `python -m tools.rights`"
