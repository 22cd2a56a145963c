"""Shared by the tests of cameras: a simulated Edge TPU, and a Raspberry Pi's camera module."""

import sys

import pytest

from tests.agent.engine.stub_tpu import library, tpu
from tests.features.cameras.picamera2_stand_in import Bench
from tests.features.cameras.scripted import RED, scene

__all__ = ["library", "tpu"]


@pytest.fixture
def bench(monkeypatch):
    """Camera modules that see a red thing on the left."""
    bench = Bench()
    bench.cameras[0] = scene((1, 0, RED))
    monkeypatch.setitem(sys.modules, "picamera2", bench.module())
    monkeypatch.delitem(sys.modules, "flockmq.features.cameras.capture.picamera", raising=False)
    yield bench
    sys.modules.pop("flockmq.features.cameras.capture.picamera", None)
