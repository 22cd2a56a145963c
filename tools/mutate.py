"""Plants mutmut's one-line bugs in whole folders or files, and prints those that no quick test notices.

    python -m tools.mutate SOURCE ... [--tests PATH ...] [--percent FROM TO]

Without `--tests`, the tests are those in the folder of `tests/` that mirrors each source.

`mutmut run` starts pytest for each mutant. Here a fork replaces one function, and runs only the tests that reach the
changed statement, until one fails. Left out are module constants, texts, `<=` for `<`, and mutants that drop a value.

The sources are read once, at the start, so later edits do not affect a run. A busy machine kills no mutant: time limits
leave out the wait for a CPU, and a test that fails after such a wait must fail a second time.
"""

from __future__ import annotations

import argparse
import gc
import os
import select
import signal
import sys
import time
import zlib
from collections import Counter
from contextlib import suppress
from pathlib import Path
from types import CodeType, FunctionType
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import coverage
import libcst as cst
import pytest
from _pytest.runner import runtestprotocol  # pytest has no public way to repeat a test
from _pytest.warnings import catch_warnings_for_item
from mutmut.mutation.mutators import mutation_operators

if TYPE_CHECKING:
    from collections.abc import Iterator

TEST_FOLDERS: Final = {
    "flockmq_agent": "tests/agent",
    "flockmq_broker": "tests/broker",
    "features": "tests/features",
    "cli": "tests/cli",
    "models": "tests/models",
}
LEFT_OUT: Final = ("string", "argument", "lambda")
OPPOSITES: Final = {"min": "max", "max": "min", "any": "all", "all": "any"}
SLOWDOWN_MAX: Final = 3
"""A test hangs if it takes this many times as long as usual, and `SPARE_S` more."""
SPARE_S: Final = 3
POLL_S: Final = 0.2
STARVED_S: Final = 1.0
"""A test that has waited this long for a CPU may have failed by a deadline of its own."""


class Mutant(NamedTuple):
    """A module with one change."""

    line: int
    function: str
    change: str
    source: str


def replacements(node: Any) -> Iterator[Any]:
    """Yield mutmut's replacements of a node, and two more: the opposite aggregate, and no statement."""
    for kind, name, operator in mutation_operators:
        if isinstance(node, kind) and not name.startswith(LEFT_OUT) and name != "assignment":
            yield from operator(node)
    if (
        isinstance(node, cst.Call)
        and isinstance(node.func, cst.Name)
        and node.func.value in OPPOSITES
    ):
        yield node.with_changes(func=cst.Name(OPPOSITES[node.func.value]))
    if (isinstance(node, cst.Expr) and isinstance(node.value, cst.Call | cst.Yield)) or (
        isinstance(node, cst.Assign)
        and isinstance(node.targets[0].target, cst.Attribute | cst.Subscript)
    ):
        yield cst.Pass()


def nodes_in_functions(node: Any, scope: str = "", function: str = "") -> Iterator[tuple[Any, str]]:
    """Yield each node in the body of a function, with the qualified name of the outermost one."""
    if function:
        yield node, function
    if isinstance(node, cst.FunctionDef):
        yield from nodes_in_functions(node.body, scope, function or scope + node.name.value)
    elif isinstance(node, cst.ClassDef):
        yield from nodes_in_functions(node.body, f"{node.name.value}.", function)
    elif not isinstance(node, cst.FormattedString | cst.Annotation):
        for child in node.children:
            yield from nodes_in_functions(child, scope, function)


def mutants(text: str) -> Iterator[Mutant]:
    """Yield the mutants of a module."""
    lines = text.splitlines(keepends=True)
    wrapper = cst.MetadataWrapper(cst.parse_module(text))
    spans = wrapper.resolve(cst.metadata.WhitespaceInclusivePositionProvider)
    for node, function in nodes_in_functions(wrapper.module):
        if isinstance(node, cst.BaseCompoundStatement):
            continue
        for replacement in replacements(node):
            old, new = map(wrapper.module.code_for_node, (node, replacement))
            if old.replace("<=", "<").replace(">=", ">") == new.replace("<=", "<").replace(
                ">=", ">"
            ):
                continue
            start, end = spans[node].start, spans[node].end
            changed = (
                lines[start.line - 1][: start.column] + new + lines[end.line - 1][end.column :]
            )
            source = "".join([*lines[: start.line - 1], changed, *lines[end.line :]])
            change = " ".join(f"{old:.50} => {changed}".split())
            yield Mutant(start.line, function, change, source)


def codes(code: CodeType) -> Iterator[CodeType]:
    """Yield a code object and those within it."""
    yield code
    for each in code.co_consts:
        if isinstance(each, CodeType):
            yield from codes(each)


def passes(test: Any) -> bool:
    """Run a test with its fixtures and its filters of warnings."""
    with catch_warnings_for_item(test.config, test.ihook, "runtest", test):
        return not any(report.failed for report in runtestprotocol(test, log=False))


def mutated_code(mutant: Mutant, path: Path) -> CodeType:
    """Compile the function that a mutant changes."""
    module = compile(mutant.source, str(path), "exec")
    return next(each for each in codes(module) if each.co_qualname == mutant.function)


class Stopwatch:
    """Measures how long a process would take on an idle machine. Only Linux tells how long it waits for a CPU."""

    def __init__(self, pid: int) -> None:
        self._threads = Path(f"/proc/{pid}/task")
        self._waited_ns: dict[Path, int] = {}
        self._began_s, self._waited_before_s = time.monotonic(), self._waited_s()

    def _waited_s(self) -> float:
        with suppress(OSError):  # a thread may end at any time
            for each in self._threads.glob("*/schedstat"):
                self._waited_ns[each] = int(each.read_text().split()[1])
        return sum(self._waited_ns.values()) / 1e9

    def starved_s(self) -> float:
        """Return how long the threads have waited for a CPU since the start."""
        return self._waited_s() - self._waited_before_s

    def elapsed_s(self) -> float:
        """Return the time since the start, without `starved_s`."""
        return max(0.0, time.monotonic() - self._began_s - self.starved_s())


class Failure(NamedTuple):
    """A test that has failed or hung."""

    test: Any
    was_starved: bool


def first_failure(
    function: FunctionType, code: CodeType, costs_s: dict[Any, float]
) -> Failure | None:
    """Run tests in a fork where a function has this code, until one fails; None if all pass."""
    reading, writing = os.pipe()
    if not (child := os.fork()):
        try:
            function.__code__ = code
            for test in costs_s:
                if not passes(test):
                    break
                os.write(writing, b".")
        finally:
            os._exit(0)
    os.close(writing)
    try:
        for test, cost_s in costs_s.items():
            watch = Stopwatch(child)
            if not reports_success(reading, watch, SPARE_S + SLOWDOWN_MAX * cost_s):
                return Failure(test, watch.starved_s() > STARVED_S)
        return None
    finally:
        os.kill(child, signal.SIGKILL)
        os.waitpid(child, 0)
        os.close(reading)


def reports_success(pipe: int, watch: Stopwatch, limit_s: float) -> bool:
    """Return whether a fork reports in time that its current test has passed."""
    while watch.elapsed_s() < limit_s:
        if select.select([pipe], [], [], POLL_S)[0]:
            return os.read(pipe, 1) == b"."
    return False


class MutationRun:
    """The plugin that replaces pytest's loop over the tests."""

    def __init__(self, paths: list[Path], sample: range) -> None:
        self._texts = {path: path.read_text() for path in paths}
        self._sample = sample
        self._cost_s: dict[Any, float] = {}
        self._proven: set[Any] = set()
        self._coverage = coverage.Coverage(
            data_file=None, config_file=False, include=list(map(str, paths))
        )

    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        """Find which lines each test reaches, and then try all mutants."""
        if changed := [path for path, text in self._texts.items() if path.read_text() != text]:
            pytest.exit(f"{changed[0]} has changed while the tests were loaded", returncode=1)
        caches = [each for each in self._objects() if type(each).__name__ == "_lru_cache_wrapper"]
        caches = [each for each in caches if each.__module__.startswith("flockmq")]
        with self._coverage.collect():
            for test in session.items:
                self._coverage.switch_context(test.nodeid)
                watch, cpu_s = Stopwatch(os.getpid()), time.process_time()
                if not passes(test):
                    pytest.exit(f"{test.nodeid} fails without any mutant", returncode=1)
                self._cost_s[test] = max(watch.elapsed_s(), time.process_time() - cpu_s)
                for cache in caches:
                    cache.cache_clear()
        for path in self._texts:
            self._mutate(path)
        return True

    def _objects(self) -> list[Any]:
        gc.unfreeze()
        objects = gc.get_objects()
        gc.freeze()
        return objects

    def _killer(self, function: FunctionType, code: CodeType, tests: list[Any]) -> Any:
        """Return the first test that fails with a mutant. It must also pass in a fork without one."""
        while failure := first_failure(function, code, self._costs_s(tests)):
            alone = self._costs_s([test := failure.test])
            if failure.was_starved and not first_failure(function, code, alone):
                tests = tests[tests.index(test) + 1 :]
                continue
            if test not in self._proven and first_failure(function, function.__code__, alone):
                pytest.exit(f"{test.nodeid} fails when repeated without any mutant", returncode=1)
            self._proven.add(test)
            return test
        return None

    def _costs_s(self, tests: list[Any]) -> dict[Any, float]:
        return {each: self._cost_s[each] for each in tests}

    def _mutate(self, path: Path) -> None:
        functions = {
            each.__code__.co_qualname: each
            for each in self._objects()
            if type(each) is FunctionType and each.__code__.co_filename == str(path)
        }
        reached = self._coverage.get_data().contexts_by_lineno(str(path))
        kills: Counter[Any] = Counter()
        for mutant in mutants(self._texts[path]):
            if zlib.crc32(mutant.change.encode()) % 100 not in self._sample:
                continue
            names = {*reached.get(mutant.line, ())} or {*reached.get(mutant.line + 1, ())}
            tests = [each for each in self._cost_s if each.nodeid in names]
            tests.sort(key=lambda each: self._cost_s[each] / (0.1 + kills[each]))
            test = None
            if tests:
                test = self._killer(functions[mutant.function], mutated_code(mutant, path), tests)
            kills[test] += 1
            if test is None:
                how = "" if tests else "never run: "
                print(f"{path.name}:{mutant.line}: {how}{mutant.change:.220}", flush=True)
        print(
            f"{path.name}: {kills.total() - kills[None]} killed, {kills[None]} survived", flush=True
        )


def tests_of(source: Path) -> Path | None:
    """Return the deepest folder of tests that mirrors a source; None if it is in no package of the product."""
    for package, tests in TEST_FOLDERS.items():
        if package in source.parts:
            mirror = Path(tests, *source.parts[source.parts.index(package) + 1 :])
            return next(each for each in (mirror, *mirror.parents) if each.is_dir())
    return None


def main() -> int:
    """Run the command line."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("sources", nargs="+", type=Path, help="folders or files")
    parser.add_argument("--tests", nargs="+", type=Path, help="folders or files")
    parser.add_argument(
        "--percent", nargs=2, type=int, default=(0, 100), help="a repeatable sample"
    )
    options = parser.parse_args()
    paths: set[Path] = set()
    for source in options.sources:
        if not (found := [source] if source.is_file() else list(source.rglob("*.py"))):
            parser.error(f"{source} is neither a file nor a folder with Python files")
        if not (options.tests or tests_of(source)):
            parser.error(f"no folder of tests mirrors {source}; name them with --tests")
        paths.update(each.resolve() for each in found)
    tests = sorted({*map(str, options.tests or map(tests_of, options.sources))})
    plugin = MutationRun(sorted(paths), range(*options.percent))
    return pytest.main(
        [*tests, "-qs", "--tb=native", "-m", "not slow and not long"], plugins=[plugin]
    )


if __name__ == "__main__":
    sys.exit(main())
