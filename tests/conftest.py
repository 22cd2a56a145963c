"""What all tests share: hypothesis draws the same examples in every run, on every machine."""

import asyncio
import gc
import itertools
import logging
import math
import os
import signal
import sys
import tempfile
from collections import defaultdict
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers

from flockmq.cli.commands.doctor.system_programs import ADMIN_FOLDERS
from flockmq_broker.security.users import passwords
from tests.support.event_loops import loop_factories
from tests.support.fork_servers import Preloader
from tests.support.passed_tests import PassedTests
from tests.support.program import run_cli
from tests.support.shards import Shard

settings.register_profile(
    "flockmq",
    derandomize=True,
    deadline=None,
    database=None,
    suppress_health_check=[HealthCheck.too_slow],  # the machine may be busy
)
settings.register_profile("quick", settings.get_profile("flockmq"), max_examples=20)
settings.load_profile("flockmq")
# Or it parses all imported modules for constants, and its examples change with the code and the order of the tests.
providers._get_local_constants = lambda: providers._local_constants

QUICK_SEEDS, USUAL_SEEDS = 1, 2
"""As many of a test's seeds do `make test` and `make test-all` take."""

LOGGERS = ("flockmq", "flockmq.agent.engine.inference_client", "amqtt")
"""The loggers whose levels programs set while tests run them in this process."""

GC_THRESHOLD = 50_000
"""New objects between two garbage collections. With Python's default, the collector takes 3 % of the tests' time."""
GC_NEVER = 1_000_000
"""The threshold of the older generations, which no test reaches. They are collected between tests."""
GC_FULL_TESTS = 250
"""Tests between two full collections. These free what several tests have shared, and take up to 0.6 s (measured)."""
TEST_NUMBERS = itertools.count(1)

MEMORY = Path("/dev/shm")
MEMORY_BYTES_MIN = 4 << 30
"""Tests leave less than that at the same time. In most containers there are only 64 MiB."""


def pytest_addoption(parser):
    parser.addoption(
        "--shard", type=Shard.parse, help="run only this part of the test files, such as 2/4"
    )
    parser.addoption(
        "--passed", type=Path, help="leave out the tests in this file, and add those that pass"
    )


def pytest_ignore_collect(collection_path, config):
    """Leave out the test files of other shards, without importing them."""
    shard = config.getoption("shard")
    if shard and collection_path.suffix == ".py" and not shard.includes(collection_path):
        return True
    return None  # pytest's own rules decide


def pytest_configure(config):
    """Set the environment. Temporary files are in memory if there is room, since devices wait for the disk often."""
    if file := config.getoption("passed"):
        config.pluginmanager.register(PassedTests(file))
    os.environ["XDG_CONFIG_HOME"] = os.devnull  # the developer's flockmq.toml names a real device
    os.environ["OPENBLAS_NUM_THREADS"] = "1"  # as in a device; idle threads would spin
    os.environ["ORT_DISABLE_TELEMETRY"] = "1"  # for tests that import ONNX Runtime themselves
    # Debian installs mosquitto, haproxy and others there, which is only in root's path.
    os.environ["PATH"] = os.pathsep.join([*os.get_exec_path(), *ADMIN_FOLDERS])
    # A script's background job ignores Ctrl-C, and so would the programs that tests interrupt.
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    if "TMPDIR" in os.environ or not MEMORY.is_dir():
        return
    found = os.statvfs(MEMORY)
    if found.f_bavail * found.f_frsize >= MEMORY_BYTES_MIN and not found.f_flag & os.ST_NOEXEC:
        os.environ["TMPDIR"] = str(MEMORY)
        tempfile.tempdir = None  # it is looked up again


@pytest.hookimpl(wrapper=True)
def pytest_collection():
    """Keep the garbage collector from scanning the tests themselves, which stay until the end."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


@pytest.hookimpl(tryfirst=True)  # before `-m` chooses
def pytest_collection_modifyitems(items):
    """Mark further seeds slow or long, the demos long, and the cases of `slow_cases` and `long_cases`."""
    places, first_cases, case_numbers = {}, {}, defaultdict(itertools.count)
    for item in items:
        if item.get_closest_marker("demo"):
            item.add_marker("long")
        if item.get_closest_marker("slow_cases"):
            first = first_cases.setdefault(item.function, item)
            if item is not first:
                item.add_marker("slow")
        if hasattr(item, "callspec") and "seed" in item.callspec.params:
            seeds = places.setdefault(item.function, {})
            place = seeds.setdefault(item.callspec.params["seed"], len(seeds))
            if place >= QUICK_SEEDS:
                item.add_marker("slow")
            if place >= USUAL_SEEDS:
                item.add_marker("long")
        if (marker := item.get_closest_marker("long_cases")) and not item.get_closest_marker(
            "long"
        ):
            number = next(case_numbers[item.function])
            if number % marker.kwargs.get("keep_every", math.inf):
                item.add_marker("long")


@pytest.hookimpl(tryfirst=True)  # before fixtures start devices
def pytest_runtest_setup():
    """Collect the garbage of the previous test.

    Otherwise the garbage of many tests is collected in the middle of a later one. On a busy machine that takes up to
    3 s (measured), and devices in other processes close their links after 2 s of silence.
    """
    gc.collect(2 if next(TEST_NUMBERS) % GC_FULL_TESTS == 0 else 1)
    gc.set_threshold(GC_THRESHOLD, GC_NEVER, GC_NEVER)  # the previous test may have set others


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport():
    """Drop the keywords from reports of success. Nothing reads them, and xdist is slow to send them."""
    report = yield
    if report.passed:
        report.keywords = {}
    return report


def pytest_asyncio_loop_factories(item):
    """Choose the event loop of an async test by its markers."""
    return loop_factories(item)


@pytest.fixture(autouse=True)
def log_levels():
    """Take back the log levels that a test's programs have set in this process, or later tests miss messages."""
    levels = {logger: logger.level for logger in map(logging.getLogger, LOGGERS)}
    yield
    for logger, level in levels.items():
        if logger.level != level:  # setting a level visits all loggers
            logger.setLevel(level)


@pytest.fixture(autouse=True)
def import_path():
    """Take back the folders that loading a config adds, or a later test imports a swarm's agent.py as `agent`."""
    folders = [*sys.path]
    yield
    sys.path[:] = folders


@pytest.fixture
def call():
    """Calls the program within this process."""
    return run_cli


@pytest.fixture
def quick_hashes(monkeypatch):
    """Makes passwords cheap to check in this process; programs that it starts keep the full cost."""
    monkeypatch.setattr(passwords, "LOG2_N", 1)


@pytest.fixture(autouse=True, scope="session")
def editable_source():
    """Let devices of this process serve HTTP even if somebody edits the source while the tests run."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("flockmq.features.http.installation._FOLDERS", ())
        yield


@pytest.fixture(autouse=True, scope="session")
def preloaded_fork_servers():
    """Start the inference workers of this process in less CPU time."""
    preloader = Preloader()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(asyncio, "create_subprocess_exec", preloader.start)
        yield
    preloader.end()
