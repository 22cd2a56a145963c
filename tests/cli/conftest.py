"""Shared by the tests of commands: a simulated Edge TPU."""

from tests.agent.engine.stub_tpu import library, tpu

__all__ = ["library", "tpu"]
