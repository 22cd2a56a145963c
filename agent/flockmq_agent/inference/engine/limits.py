"""Limits of inference: sizes of models and tensors, time-outs, and restarts of workers.

They suit one worker per device, and a few to a few hundred inferences a second. A request that exceeds a limit fails
with an error that names it; the device continues. Each number was measured, taken from another project, or is a guess.
"""

from dataclasses import dataclass, replace
from typing import Final, Self

from flockmq_agent.contract.limits import DEADLINE_MS, STATE_AGE_MAX_MS

__all__ = [
    "LATE_TRIES_MAX",
    "PUBLISHED_VALUES_MAX",
    "ROWS_MAX",
    "TENSORS_MAX",
    "TEXT_CHARACTERS_MAX",
    "InferenceLimits",
    "LoopLimits",
]

ROWS_MAX: Final = 256
"""Rows of one inference. Small models gain little from larger batches, and the other readings wait meanwhile. Guess."""
TENSORS_MAX: Final = 64
"""Inputs, or outputs, of a model. scikit-learn can export one for each column of a table. Guess."""
TEXT_CHARACTERS_MAX: Final = 4 * 1024 * 1024
"""Characters of a text input: its longest text times the number of texts. numpy stores them in 16 MiB, the limit for
numbers."""
PUBLISHED_VALUES_MAX: Final = 4_096
"""Values of all outputs in one message. As text they have 50 KB; a payload may have 64 KiB."""
LATE_TRIES_MAX: Final = 2
"""How often a version that was late gets more time. One that hangs must end as failed, or a rollout waits for it for
ever; with the limits below it does after ten minutes. A guess."""
MORE_TIME: Final = 4
"""How many times as long the next try may take. Two such steps suit a board that is 16 times slower or busier. A
guess."""


@dataclass(frozen=True, slots=True, kw_only=True)
class InferenceLimits:
    """Limits of one inference client and its worker process."""

    model_bytes_max: int = 64 * 1024 * 1024
    """Largest model file. The largest models used on such boards (ResNet-50 int8 26 MB, float MobileNets 14 MB) fit
    twice; during a replacement, a 1 GB board holds it three times. A guess."""

    tensor_bytes_max: int = 16 * 1024 * 1024
    """Largest input or output as float32. A 1024x1024 RGB image is 12 MB. A guess."""

    invoke_timeout_s: float = 5.0
    """Longest inference before the worker counts as stuck, unless the load took long, too (`invoke_s`). The slowest one
    known takes 380 ms (SSD MobileNet v2 on a Pi 3B+); Frigate waits 10 s. A guess between the two."""

    load_timeout_s: float = 30.0
    """Longest load with the first inference. 5 ms is usual (measured); an Edge TPU takes 3 s to open on a Pi 4
    (coral/edgetpu #522), a slow card several more. A guess with margin."""

    start_timeout_s: float = 30.0
    """Longest start of the template, and of a worker until it has a runtime. 0.2 s and 0.01 s when warm (measured). A
    cold start from an SD card under load is tens of times slower. A guess with margin."""

    template_timeout_s: float = 2.0
    """How long the template may take to fork a worker, or to report how one ended, before it counts as stuck. 1 ms is
    usual (measured). A guess with margin: this and the start of the next template are well within `recovery_wait_s`."""

    stop_grace_s: float = 1.0
    """How long a worker may take to exit after its socket was closed, before SIGKILL. An idle one takes 20 ms
    (measured)."""

    kill_timeout_s: float = 2.0
    """How long to wait after SIGKILL. A process that still exists then hangs in a driver, which nothing here can fix;
    it is logged and left. A guess."""

    restart_backoff_s: float = 0.2
    """Pause before the second restart in a row, doubled each time; the first has none. About the time to start a
    template (measured), so one that dies at once uses half a core at most."""

    restart_backoff_max_s: float = 5.0
    """Longest pause between restarts in a row. A guess: rare enough to cost little, short enough after an accelerator
    was plugged in again."""

    recovery_wait_s: float = 10.0
    """How long a caller waits for a worker that is restarting. A start and a load take 0.02 s, or 0.3 s if the template
    was lost, too (measured). After a longer wait, the caller's reading is worthless. A guess."""

    callers_waiting_max: int = 16
    """Callers that may wait for their turn. One loop and one loader are usual. More indicate a bug in the caller and
    are refused. A guess."""

    stderr_bytes_max: int = 2048
    """How much of the worker's standard error is kept to explain its end. About 20 lines."""

    def __post_init__(self) -> None:
        """Refuse values that are not positive."""
        for name in self.__slots__:
            if not getattr(self, name) > 0:
                message = f"{name} must be above 0"
                raise ValueError(message)

    def after(self, late_tries: int) -> Self:
        """Return the limits for a model that was late this often."""
        factor = MORE_TIME ** min(late_tries, LATE_TRIES_MAX)
        return replace(
            self,
            load_timeout_s=factor * self.load_timeout_s,
            invoke_timeout_s=factor * self.invoke_timeout_s,
        )

    def invoke_s(self, load_s: float) -> float:
        """Return the longest inference of a model whose load, which includes one, took this long."""
        return min(max(self.invoke_timeout_s, MORE_TIME * load_s), self.load_timeout_s)


@dataclass(frozen=True, slots=True, kw_only=True)
class LoopLimits:
    """Maximum age of the data in an inference, as set in `[model]` of device.toml."""

    deadline_ms: int = DEADLINE_MS
    state_age_max_ms: int = STATE_AGE_MAX_MS
