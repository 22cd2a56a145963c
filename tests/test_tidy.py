"""Checks the rules of CONTRIBUTING.md on the source; each test lists all violations of its rule."""

import ast
import re
from collections import defaultdict
from functools import cache
from graphlib import CycleError, TopologicalSorter
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).parent.parent
PACKAGES = ("agent", "broker")
FUNCTION_LINES_MAX = 90
MODULE_LINES_MAX = 800

IMPURE = {
    "asyncio", "datetime", "logging", "os", "random", "secrets", "select", "selectors", "signal",
    "socket", "sqlite3", "ssl", "subprocess", "tempfile", "threading", "time", "uuid",
}  # fmt: skip
"""Modules that a sans-I/O core must not import: clocks, randomness, sockets, threads, files, logs."""

PURE_BUT_NOT_REPEATABLE = {"hash": "is salted per process", "id": "is an address"}

RUNTIMES = {"ai_edge_litert", "tflite_runtime"}


def _modules(*folders: str) -> list[Path]:
    paths = [path for folder in folders for path in (ROOT / folder).rglob("*.py")]
    return sorted(path for path in paths if "__pycache__" not in path.parts)


def _name(path: Path) -> str:
    return str(path.relative_to(ROOT))


def _module(path: Path) -> str:
    """Return the name by which a shipped module is imported."""
    name = ".".join(path.relative_to(ROOT).with_suffix("").parts)
    return name if name.startswith("flockmq") else f"flockmq.{name}"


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
    lengths: list[tuple[str, int]]
    """Name and lines of each function."""


@cache
def _facts(path: Path) -> _Facts:
    imports: set[str] = set()
    calls = []
    lengths = []
    for node in ast.walk(ast.parse(path.read_text(), filename=_name(path))):
        if isinstance(node, ast.Import):
            imports.update(alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            imports.add(node.module or "")
            imports.update(f"{node.module}.{alias.name}" for alias in node.names)
        elif isinstance(node, ast.Call) and isinstance(node.func, ast.Name):
            calls.append((node.lineno, node.func.id))
        elif isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            lengths.append((node.name, (node.end_lineno or node.lineno) - node.lineno + 1))
    return _Facts(frozenset(imports), calls, lengths)


def _uses(imports: frozenset[str] | set[str], module: str) -> bool:
    return any(name == module or name.startswith(module + ".") for name in imports)


SHIPPED = _modules(*PACKAGES, "flockmq")
CORES = [path for path in SHIPPED if _inside(path, "broker/mesh") or _inside(path, "agent/crdt")]
SOURCE = [*SHIPPED, *_modules("sim", "bench", "tools")]
EVERYTHING = [*SOURCE, *_modules("tests")]


def test_source_files_are_found():
    assert len(SHIPPED) > 20
    assert len(CORES) > 4


def test_top_level_has_what_users_expect_there():
    names = "pyproject.toml agent broker topics.md docker-compose.yml tests README.md"
    assert [name for name in names.split() if not (ROOT / name).exists()] == []


def test_imports_follow_the_layers():
    def violations(path):
        imports = _facts(path).imports
        if _inside(path, "broker") and _uses(imports, "flockmq.agent"):
            yield "broker/ must not import agent/; pass it as an argument"
        if not _inside(path, "broker/embedded") and _uses(imports, "amqtt"):
            yield "amqtt is wrapped in broker/embedded; import from there"
        if not _inside(path, "agent/infer"):
            for runtime in RUNTIMES:
                if _uses(imports, runtime):
                    yield f"{runtime} is wrapped in agent/infer; import from there"
        for outside in ("sim", "bench", "tools", "tests"):
            if _uses(imports, outside):
                yield f"{outside}/ is not shipped; move the needed code"

    _check(SHIPPED, violations)


def test_there_are_no_import_cycles():
    """Imports for type checkers and those inside functions count: such modules can only be understood together."""
    modules = {_module(path): path for path in SHIPPED}
    imports = {name: _facts(path).imports & modules.keys() for name, path in modules.items()}
    try:
        TopologicalSorter(imports).prepare()
    except CycleError as error:
        cycle = " -> ".join(reversed(error.args[1]))
        raise AssertionError(f"{cycle}: move what they share into a module of its own") from None


def test_parts_of_the_agent_do_not_need_each_other():
    """Folders have no cycles either, so that each part can be read after those below it."""
    parts = defaultdict(set)
    for path in _modules("agent"):
        part = path.relative_to(ROOT).parts[1]
        for name in _facts(path).imports:
            _, agent, other, *_ = [*name.split("."), "", ""]
            if agent == "agent" and part != other and (ROOT / "agent" / other).is_dir():
                parts[part].add(other)
    try:
        TopologicalSorter(parts).prepare()
    except CycleError as error:
        cycle = " -> ".join(reversed(error.args[1]))
        raise AssertionError(f"{cycle}: move what sits in the wrong part") from None


def test_cores_do_no_io():
    def violations(path):
        imports = _facts(path).imports
        for module in sorted(IMPURE):
            if _uses(imports, module):
                yield f"{module} in a core; pass its result as an argument"
        own = "flockmq.broker.mesh" if _inside(path, "broker/mesh") else "flockmq.agent.crdt"
        for name in sorted(imports):
            if name.partition(".")[0] == "flockmq" and not _uses({name}, own):
                yield f"a core imports only itself; pass {name} as an argument"
        for line, name in _facts(path).calls:
            if name in PURE_BUT_NOT_REPEATABLE:
                yield f"line {line}: {name}() {PURE_BUT_NOT_REPEATABLE[name]}; use blake2b"
            if name == "open":
                yield f"line {line}: a core opens no files"

    _check(CORES, violations)


def test_simulator_imports_only_cores():
    pure = (
        "flockmq.broker.topics",
        "flockmq.broker.topic_names",
        "flockmq.broker.bridge.hubs.session",
        "flockmq.agent.sites.gateway",
        "flockmq.agent.sites.latest",
        "flockmq.agent.sites.messages",
        "flockmq.agent.sites.outbox",
    )
    allowed = ("flockmq.broker.mesh", *pure, "flockmq.agent.crdt")
    impure = {"asyncio", "random", "socket", "threading", "time"}
    exempt = {"random": "sim/randomness.py", "time": "sim/__main__.py"}

    def violations(path):
        imports = _facts(path).imports
        for name in sorted(imports):
            ours = name.partition(".")[0] in {"flockmq", "tests"}
            if ours and not any(_uses({name}, core) for core in allowed):
                yield f"{name} is not a sans-I/O core"
        for module in sorted(impure):
            typed = "random.Random" in imports and module == "random"
            if exempt.get(module) != _name(path) and not typed and _uses(imports, module):
                yield f"{module}: the simulator has virtual time and its own randomness"

    _check(_modules("sim"), violations)


def test_no_test_imports_another_test():
    """Otherwise a deleted test would break others, and shared helpers would be hard to find."""

    imported = re.compile(r"^ *(?:from|import) [^#\n]*\btest_\w+", re.MULTILINE)

    def violations(path):
        for line in imported.findall(path.read_text()):
            yield f"{line.strip()}: move the shared code into a helper module"

    _check(_modules("tests"), violations)


def test_functions_and_files_are_within_their_size_limits():
    def violations(path):
        lines = len(path.read_text().splitlines())
        if lines > MODULE_LINES_MAX:
            yield f"{lines} lines; split it by concept"
        for name, length in _facts(path).lengths:
            if length > FUNCTION_LINES_MAX:
                yield f"{name} has {length} lines; split it"

    _check(SOURCE, violations)


def test_shipped_code_does_not_print():
    def violations(path):
        for line, name in _facts(path).calls:
            if name == "print":
                yield f"line {line}: log it, or use the rich console"

    _check(
        [*SHIPPED, *(path for path in _modules("sim") if path.name != "__main__.py")], violations
    )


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
            if exempt and not re.fullmatch(r"(?:: [A-Z0-9, ]+ - |\[[a-z-]+\]  # )\S.*", exempt[1]):
                yield f"line {number}: name the rule, and give the reason for the exemption"

    _check(EVERYTHING, violations)


def test_there_are_no_reminders_in_the_code():
    def violations(path):
        for mark in re.findall(r"\b(?:FIX" + r"ME|TO" + r"DO|X" + r"XX)\b", path.read_text()):
            yield f"{mark}: do it now, or open an issue"

    _check(EVERYTHING, violations)
