"""Worker settings, which the device sends as a JSON list."""

from __future__ import annotations

import json
import math
from typing import Final, NamedTuple

from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.engine.runtimes.edgetpu import EdgeTpu

ALARM_MARGIN_S: Final = 1


class WorkerSettings(NamedTuple):
    """Settings of one worker."""

    kinds: tuple[Kind, ...]
    """The model kinds that the worker runs."""
    num_threads: int
    tensor_bytes_max: int
    load_timeout_s: float
    """The device's time-out for loading, which is also the upper bound of its inference time-out."""
    edge_tpu: EdgeTpu
    nice: int = 0
    """Increment of the worker's niceness, from 0 to 19."""

    def pack(self) -> bytes:
        """Encode the settings."""
        return json.dumps(self).encode()

    @classmethod
    def unpack(cls, packed: bytes) -> WorkerSettings:
        """Decode settings. Raises ValueError."""
        try:
            kinds, threads, tensor_bytes, load_s, edge_tpu, nice = json.loads(packed)
            return cls(
                tuple(Kind(kind) for kind in kinds),
                threads,
                tensor_bytes,
                load_s,
                EdgeTpu(*edge_tpu),
                nice,
            )
        except TypeError as problem:
            raise ValueError(str(problem)) from problem

    @property
    def alarm_s(self) -> int:
        """Seconds after which SIGALRM kills a worker that is stuck in a request; just after the device's time-out."""
        return math.ceil(self.load_timeout_s) + ALARM_MARGIN_S
