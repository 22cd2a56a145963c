"""How a worker tests a model before it reports the model as loaded."""

import os

import numpy as np
import pytest

from flockmq_agent.core.interfaces.backend import InvokeFailed, ModelRejected, Runtime, TensorInfo
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.engine.runtimes.edgetpu import EdgeTpu
from flockmq_agent.engine.worker import protocol as wire
from flockmq_agent.engine.worker.main import ModelWorker, _read_model
from flockmq_agent.engine.worker.settings import WorkerSettings

MODEL = b"a model"
SIZE = 1_000
SETTINGS = WorkerSettings((Kind.TFLITE,), 1, SIZE, 1, EdgeTpu("a library", "usb"))


class Recording:
    """A backend that records its inputs."""

    inputs = ()

    def __init__(self, shape=(1, 3), error=None):
        self.input = self.output = TensorInfo(shape, "float32")
        self.plain = True
        self.asked = []
        self._error = error

    def invoke(self, features):
        self.asked.append(features.copy())
        if self._error is not None:
            raise self._error
        return features


def tried(backend):
    """Have a worker load and test a backend, and return it."""
    with wire.nameless_file() as memory, wire.nameless_file() as file:
        file.write(MODEL)
        worker = ModelWorker(SETTINGS, memory.fileno(), None)
        loaded = []

        def load(model, threads):
            loaded.append((model, threads))
            return backend

        found = worker._load_and_run(
            Runtime("recording", load), *_read_model([file.fileno()], len(MODEL))
        )
        assert loaded == [(MODEL, 1)]
        assert os.fstat(file.fileno()).st_size == len(MODEL)
        return found


def test_model_runs_once_before_it_is_used():
    backend = Recording()
    assert tried(backend) is backend
    (warming,) = backend.asked
    np.testing.assert_array_equal(warming, np.zeros((1, 3), np.float32))


def test_model_that_fails_its_first_run_is_not_used():
    with pytest.raises(InvokeFailed):
        tried(Recording(error=InvokeFailed("an operator gave up")))


def test_model_with_too_large_tensors_is_not_run():
    backend = Recording(shape=(1, SIZE))
    with pytest.raises(ModelRejected, match="the limit is 1000"):
        tried(backend)
    assert backend.asked == []


@pytest.mark.parametrize("settings", [SETTINGS, SETTINGS._replace(nice=5)])
def test_settings_survive_encoding(settings):
    assert WorkerSettings.unpack(settings.pack()) == settings


@pytest.mark.parametrize(
    "packed", [b"", b"{", b"[]", b"1", b'[["coffee"],1,1,1,1,[],null]', SETTINGS.pack()[:-1]]
)
def test_malformed_settings_are_rejected(packed):
    with pytest.raises(ValueError):
        WorkerSettings.unpack(packed)
