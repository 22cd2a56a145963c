"""docs/reference/python.md covers the whole package."""

import builtins
import collections.abc
import inspect
import re

import flockmq
from tools.reference import FOLDER
from tools.reference.python import GROUPS

PAGE = FOLDER / "python.md"


def test_page_has_everything_that_is_offered():
    listed = {name for names in GROUPS.values() for name in names}
    offered = {name: getattr(flockmq, name) for name in flockmq.__all__}
    errors = {
        name
        for name, each in offered.items()
        if inspect.isclass(each) and issubclass(each, Exception)
    }
    for_tests = {f"testing.{name}" for name in flockmq.testing.__all__}
    assert listed | errors == offered.keys() | for_tests | {"training.SwarmEnv"}


def test_errors_that_the_page_names_can_be_imported():
    raised = set(
        re.findall(r"^- `(\w+)`: ", PAGE.read_text().partition("## Errors")[0], re.MULTILINE)
    )
    errors = {name for name in raised if re.match("[A-Z]", name)}
    assert "PublishForbidden" in errors
    assert not [
        name for name in errors if not hasattr(flockmq, name) and not hasattr(builtins, name)
    ]


def test_types_in_signatures_can_be_imported():
    signatures = "".join(re.findall(r"```python\n(.*?)```", PAGE.read_text(), re.DOTALL))
    named = set(re.findall(r"\b[A-Z][a-z]\w+", re.sub(r"'.*?'", "", signatures)))
    elsewhere = {
        "Any",
        "ArrayLike",
        "Literal",
        "LocalFleet",
        "LocalSwarm",
        "Path",
        "SwarmEnv",
        *collections.abc.__all__,
    }
    assert sorted(named - elsewhere - set(flockmq.__all__) - vars(builtins).keys()) == []
