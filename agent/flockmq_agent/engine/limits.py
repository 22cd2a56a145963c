"""Limits of inference: sizes of models and tensors, time-outs, and restarts of workers.

The values suit one worker per device, and from a few to a few hundred inferences per second. A request that exceeds a
limit fails with an error that names the limit; the device continues. Each value is measured, taken from another
project, or marked as an estimate.
"""

from dataclasses import dataclass, replace
from typing import Final, Self

from flockmq_agent.contract.limits import DEADLINE_MS, STATE_AGE_MAX_MS

ROWS_MAX: Final = 256
"""Maximum batch size. Small models gain little from larger batches, which delay other readings. An estimate."""
TENSORS_MAX: Final = 64
"""Maximum number of a model's inputs, and of its outputs. scikit-learn can export one per table column. An estimate."""
TEXT_CHARACTERS_MAX: Final = 4 * 1024 * 1024
"""Maximum characters in a text input, counted as the longest string times the number of strings. numpy stores that many
in 16 MiB, which is also the limit for numeric tensors."""
PUBLISHED_VALUES_MAX: Final = 4_096
"""Maximum number of output values in one message. As text they need 50 KB; a payload may have 64 KiB."""
LATE_TRIES_MAX: Final = 2
"""Maximum number of retries, each with longer time-outs, for a version that timed out. A version that hangs must
eventually fail, or a rollout would wait for ever; with the limits below it fails after ten minutes. An estimate."""
MORE_TIME: Final = 4
"""Factor by which each retry extends the time-outs. Two retries suit a board that is 16 times slower or busier. An
estimate."""


@dataclass(frozen=True, slots=True, kw_only=True)
class InferenceLimits:
    """Limits of one inference client and its worker process."""

    model_bytes_max: int = 64 * 1024 * 1024
    """Largest model file. It is twice the size of the largest models used on such boards (ResNet-50 int8 26 MB, float
    MobileNets 14 MB); while a model is replaced, a 1 GB board holds the file three times. An estimate."""

    tensor_bytes_max: int = 16 * 1024 * 1024
    """Largest input or output as float32. A 1024x1024 RGB image is 12 MB. An estimate."""

    invoke_timeout_s: float = 5.0
    """Time-out of an inference, extended for models that load slowly (`invoke_s`). An estimate between the slowest
    known inference, 380 ms (SSD MobileNet v2 on a Pi 3B+), and Frigate's time-out of 10 s."""

    load_timeout_s: float = 30.0
    """Time-out for loading a model, including its first inference. 5 ms is typical (measured); opening an Edge TPU
    takes 3 s on a Pi 4 (coral/edgetpu #522), and a slow SD card adds several seconds. An estimate with a margin."""

    start_timeout_s: float = 30.0
    """Time-out for starting the fork server, and for a worker to find its runtime. Warm starts take 0.2 s and 0.01 s
    (measured); a cold start from an SD card under load is tens of times slower. An estimate with a margin."""

    fork_server_timeout_s: float = 2.0
    """Time-out for the fork server to fork a worker or to report a worker's exit status. 1 ms is typical (measured). An
    estimate with a margin: this time-out plus the start of a new fork server is well within `recovery_wait_s`."""

    stop_grace_s: float = 1.0
    """Time that a worker gets to exit after its socket was closed, before SIGKILL. An idle worker needs 20 ms
    (measured)."""

    kill_timeout_s: float = 2.0
    """Time to wait after SIGKILL. A process that survives is stuck in a driver, which flockmq cannot fix; it is logged
    and abandoned. An estimate."""

    restart_backoff_s: float = 0.2
    """Back-off before the second consecutive restart, doubled each time; the first restart is immediate. Starting a
    fork server takes about this long (measured), so a crash loop uses at most half a core."""

    restart_backoff_max_s: float = 5.0
    """Maximum back-off between consecutive restarts. An estimate: long enough to cost little, and short enough to
    recover soon after memory is free again."""

    recovery_wait_s: float = 10.0
    """Time that a caller waits for a restarting worker. A start and a load take 0.02 s, or 0.3 s if the fork server was
    lost too (measured). After a longer wait, the caller's reading is worthless. An estimate."""

    callers_waiting_max: int = 16
    """Maximum number of callers that wait for the worker. One loop and one loader are typical; many more indicate a bug
    in the caller, and are refused. An estimate."""

    stderr_bytes_max: int = 2048
    """Size of the tail of a worker's standard error that is kept to explain its exit; about 20 lines."""

    def __post_init__(self) -> None:
        """Refuse values that are not positive."""
        for name in self.__slots__:
            if not getattr(self, name) > 0:
                message = f"{name} must be above 0"
                raise ValueError(message)

    def after(self, late_tries: int) -> Self:
        """Return the limits with extended time-outs for a model that has timed out `late_tries` times."""
        factor = MORE_TIME ** min(late_tries, LATE_TRIES_MAX)
        return replace(
            self,
            load_timeout_s=factor * self.load_timeout_s,
            invoke_timeout_s=factor * self.invoke_timeout_s,
        )

    def invoke_s(self, load_s: float) -> float:
        """Return the inference time-out for a model that took `load_s` to load and run once."""
        return min(max(self.invoke_timeout_s, MORE_TIME * load_s), self.load_timeout_s)


@dataclass(frozen=True, slots=True, kw_only=True)
class LoopLimits:
    """Maximum age of the data in an inference, as set in `[model]` of device.toml."""

    deadline_ms: int = DEADLINE_MS
    state_age_max_ms: int = STATE_AGE_MAX_MS
