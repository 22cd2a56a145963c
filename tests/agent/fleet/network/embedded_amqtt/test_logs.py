"""The warnings of amqtt's thread are limited in number and length."""

import logging
import threading
from types import SimpleNamespace

import pytest

from flockmq_agent.fleet.network.embedded_amqtt import logs

LIBRARY, PLUGIN = map(logging.getLogger, ["amqtt.broker", "amqtt.broker.plugins.Mine"])


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(now_s=1e9, monotonic=lambda: clock.now_s)
    monkeypatch.setattr(logs, "time", clock)
    return clock


@pytest.fixture
def limit(clock):
    limit = logs.PluginLog()
    limit.attach()
    yield limit
    limit.detach()


def test_warnings_after_a_burst_are_counted_in_the_next_line(limit, clock, caplog):
    for number in range(23):
        PLUGIN.warning("%d", number)
    for text in "later", "last":
        clock.now_s += 11
        PLUGIN.warning(text)
    later = "later (3 earlier warnings were left out)"
    assert caplog.messages == [*map(str, range(20)), later, "last"]


def test_warning_is_one_short_line_with_the_reason_of_its_exception(limit, caplog):
    PLUGIN.warning("no login\nsecond line", exc_info=ValueError("no database"))
    PLUGIN.warning("x" * 1_000, exc_info=(None, None, None))
    first, second = caplog.messages
    assert first.startswith("no login: ")
    assert first.endswith("no database")
    assert second == "x" * 300
    assert "second line" not in caplog.text


def test_muting_drops_only_the_librarys_warnings_in_amqtts_thread(limit, caplog):
    caplog.set_level(logging.INFO, "amqtt")
    LIBRARY.warning("before")
    limit.is_muted = True
    LIBRARY.warning("muted")
    LIBRARY.info("information")
    PLUGIN.warning("plugin")
    (other := threading.Thread(target=LIBRARY.warning, args=["other thread"])).start()
    other.join()
    limit.detach()
    LIBRARY.warning("after")
    assert caplog.messages == ["before", "information", "plugin", "other thread", "after"]
