"""Fixtures of the inference tests. They must also work on a machine that has only tflite-runtime."""

import asyncio

import pytest

from flockmq.features.mqtt_sensors.mappings.jq_process import JQ
from tests.agent.engine.stub_tpu import library, tpu
from tests.support.fork_servers import start_program

__all__ = ["library", "tpu"]


@pytest.fixture
def own_fork_server(monkeypatch):
    """Start fork servers as devices do, so that they are children of this process: see support/fork_servers.py."""
    monkeypatch.setattr(asyncio, "create_subprocess_exec", start_program)
    JQ._end()  # an earlier test may have started this child, which lasts as long as the process
