"""The MQTT server's async tests run on uvloop, as devices do. The long tests repeat them on asyncio's own loop."""

import pytest

from tests.support.event_loops import LOOPS, loop_factories


def pytest_asyncio_loop_factories(item):
    return loop_factories(item, default=("uvloop", "asyncio"))


def pytest_itemcollected(item):
    if hasattr(item, "callspec") and LOOPS["asyncio"] in item.callspec.params.values():
        item.add_marker(pytest.mark.long)
