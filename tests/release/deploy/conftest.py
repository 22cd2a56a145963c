"""Shared by the tests of boards: the stand-in for libedgetpu."""

from tests.agent.engine.stub_tpu import library

__all__ = ["library"]
