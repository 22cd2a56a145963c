"""The broker's interface to the agent: it offers what is used, and loads only what is asked for."""

import ast
import subprocess
import sys
from importlib import import_module

import pytest

from tests.support.paths import AGENT, BROKER, ROOT

MODULES = sorted(path.stem for path in (BROKER / "api").glob("[a-z]*.py"))


def imports_of(path):
    """Return module and name of each `from` import in a file."""
    statements = [n for n in ast.walk(ast.parse(path.read_text())) if isinstance(n, ast.ImportFrom)]
    return {(each.module, alias.name) for each in statements for alias in each.names}


def offered(module):
    imports = imports_of(BROKER / "api" / f"{module}.py")
    return {name for source, name in imports if source not in {"typing", "flockmq_broker.api"}}


@pytest.mark.parametrize("module", MODULES)
def test_each_offered_name_exists_and_others_do_not(module):
    api = import_module(f"flockmq_broker.api.{module}")
    assert [name for name in offered(module) if not hasattr(api, name)] == []
    assert not hasattr(api, "unknown")


@pytest.mark.long
def test_each_offered_name_is_used():
    paths = [*AGENT.rglob("*.py"), *(ROOT / "flockmq").rglob("*.py")]
    used = set().union(*map(imports_of, paths))
    names = {(f"flockmq_broker.api.{each}", name) for each in MODULES for name in offered(each)}
    assert names - used == set()


@pytest.mark.slow
def test_one_name_loads_only_its_own_module():
    program = (
        "import sys; from flockmq_broker.api.security import Right;"
        "print(*(name for name in sys.modules if name.endswith(('rights', 'trust', 'cryptography'))))"
    )
    loaded = subprocess.check_output([sys.executable, "-c", program], text=True)
    assert loaded.split() == ["flockmq_broker.security.acl.rights"]
