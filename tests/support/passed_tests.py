"""The option `--passed FILE`, with which consecutive runs of pytest repeat no test that has passed."""

import pytest


class PassedTests:
    """Leaves out the tests that a file lists, and adds those that pass. Several processes may share the file."""

    def __init__(self, file):
        self._file = file
        file.touch()

    @pytest.hookimpl(trylast=True)  # conftest.py counts a test's cases before any are left out
    def pytest_collection_modifyitems(self, config, items):
        passed = set(self._file.read_text().splitlines())
        config.hook.pytest_deselected(items=[item for item in items if item.nodeid in passed])
        items[:] = [item for item in items if item.nodeid not in passed]

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item):
        report = yield
        if report.when == "call" and report.passed:
            with self._file.open("a") as file:
                file.write(f"{item.nodeid}\n")
        return report
