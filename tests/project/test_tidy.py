"""Checks the rules of CONTRIBUTING.md that neither ruff nor import-linter can. Each test lists all violations."""

import ast
import re
from functools import cache
from graphlib import CycleError, TopologicalSorter
from pathlib import Path
from typing import NamedTuple

from tests.support.paths import ROOT

PACKAGES = ("agent", "broker")

PURE_BUT_NOT_REPEATABLE = {"hash": "is salted per process", "id": "is an address"}


def _modules(*folders: str) -> list[Path]:
    paths = [path for folder in folders for path in (ROOT / folder).rglob("*.py")]
    return sorted(path for path in paths if "__pycache__" not in path.parts)


def _name(path: Path) -> str:
    return str(path.relative_to(ROOT))


def _module(path: Path) -> str:
    """Return the name by which a shipped module is imported."""
    parts = path.relative_to(ROOT).with_suffix("").parts
    return ".".join(parts[1:] if parts[0] in PACKAGES else parts)


def _inside(path: Path, folder: str) -> bool:
    return path.is_relative_to(ROOT / folder)


def _check(paths, violations):
    """Fail with all violations of a rule; `violations` yields those in one file, and what to do."""
    found = [f"{_name(path)}: {what}" for path in paths for what in violations(path)]
    assert not found, "\n" + "\n".join(found)


class _Facts(NamedTuple):
    """The facts about a module that the rules need, from one walk of its syntax tree."""

    imports: frozenset[str]
    """Full names of imported modules, and of names imported from them."""
    calls: list[tuple[int, str]]
    """Line and name of each plain function that is called."""


@cache
def _facts(path: Path) -> _Facts:
    imports: set[str] = set()
    calls = []
    for node in ast.walk(ast.parse(path.read_text(), filename=_name(path))):
        if isinstance(node, ast.Import):
            imports.update(alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            imports.add(node.module or "")
            imports.update(f"{node.module}.{alias.name}" for alias in node.names)
        elif isinstance(node, ast.Call) and isinstance(node.func, ast.Name):
            calls.append((node.lineno, node.func.id))
    return _Facts(frozenset(imports), calls)


SHIPPED = _modules(*PACKAGES, "flockmq")
CORES = [
    path
    for path in SHIPPED
    if _inside(path, "broker/flockmq_broker/mesh")
    or _inside(path, "agent/flockmq_agent/world/crdt")
]
SOURCE = [*SHIPPED, *_modules("sim", "bench", "tools")]
EVERYTHING = [*SOURCE, *_modules("tests")]


def test_source_files_are_found():
    assert len(SHIPPED) > 20
    assert len(CORES) > 4


def test_top_level_has_what_users_expect_there():
    names = "pyproject.toml agent broker topics.md docker-compose.yml tests README.md"
    assert [name for name in names.split() if not (ROOT / name).exists()] == []


def test_there_are_no_import_cycles():
    """Imports for type checkers and those inside functions count: such modules can only be understood together."""
    modules = {_module(path): path for path in SOURCE}
    imports = {name: _facts(path).imports & modules.keys() for name, path in modules.items()}
    try:
        TopologicalSorter(imports).prepare()
    except CycleError as error:
        cycle = " -> ".join(reversed(error.args[1]))
        raise AssertionError(f"{cycle}: move what they share into a module of its own") from None


def test_cores_are_deterministic_and_open_no_files():
    def violations(path):
        for line, name in _facts(path).calls:
            if name in PURE_BUT_NOT_REPEATABLE:
                yield f"line {line}: {name}() {PURE_BUT_NOT_REPEATABLE[name]}; use blake2b"
            if name == "open":
                yield f"line {line}: a core opens no files"

    _check(CORES, violations)


def test_no_test_imports_another_test():
    """Otherwise a deleted test would break others, and shared helpers would be hard to find."""

    imported = re.compile(r"^ *(?:from|import) [^#\n]*\btest_\w+", re.MULTILINE)

    def violations(path):
        for line in imported.findall(path.read_text()):
            yield f"{line.strip()}: move the shared code into a helper module"

    _check(_modules("tests"), violations)


def test_shipped_code_loses_no_cancellation():
    """In Python 3.11, `wait_for` does if its result comes at the same time. A stop then waits for ever."""

    def violations(path):
        if "asyncio.wait_for" in path.read_text():
            yield "use asyncio.timeout in place of asyncio.wait_for"

    _check(SHIPPED, violations)


def test_each_lint_exemption_names_its_rule_and_reason():
    exemption = re.compile(r"# (?:ruff: )?(?:no" + r"qa|type: ig" + r"nore)\b(.*)")

    def violations(path):
        for number, line in enumerate(path.read_text().splitlines(), 1):
            exempt = exemption.search(line)
            if exempt and not re.fullmatch(r"(?:: [A-Z0-9, ]+ - |\[[a-z,-]+\]  # )\S.*", exempt[1]):
                yield f"line {number}: name the rule, and give the reason for the exemption"

    _check(EVERYTHING, violations)
