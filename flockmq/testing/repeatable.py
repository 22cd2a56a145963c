"""Makes a run on virtual time repeatable: seeds its randomness, and hides the load of the machine.

Each function that draws random numbers has a sequence of its own. So it does not matter what else draws, such as a
module at its first import. Threads that do not run in lockstep get real randomness, since nobody controls the order
of their draws. The functions of the module `random`, such as `random.randint`, are left to the program, since flockmq
uses none.
"""

from __future__ import annotations

import inspect
import logging
import os
import random
import sys
import threading
import time
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Final
from unittest.mock import patch

from flockmq.testing.lockstep import current_thread
from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.core.reports.process_usage import IDLE, CpuMeter, LoopMeter
from flockmq_agent.fleet.status import part as status
from flockmq_agent.fleet.telemetry import part as telemetry

if TYPE_CHECKING:
    from collections.abc import Iterator

__all__ = ["SEED_VARIABLE", "Seed"]

logger = logging.getLogger(__name__)

SEED_VARIABLE: Final = "FLOCKMQ_SEED"
_GENERATORS: Final = frozenset({__name__, "random", "secrets", "uuid"})
_RSS_MB: Final = 50.0
"""The memory that every device reports: about that of a real one."""
_DISK_FREE: Final = 0.5


class Seed:
    """The source of all random choices in one run.

    Args:
        number: The seed; None for that of the environment, or else 1.

    Raises:
        ConfigError: The environment's seed is no whole number.
    """

    def __init__(self, number: int | None = None) -> None:
        self.number = _from_environment() if number is None else number
        self._how = f"{SEED_VARIABLE}={self.number}" if number is None else f"seed={number}"
        self._is_chosen = number is not None or bool(os.environ.get(SEED_VARIABLE, "").strip())
        self._sources: dict[str, random.Random] = {}

    def warn_of_repetition(self) -> None:
        """Warn if the program's own code has drawn seeded numbers, although nobody has chosen a seed."""
        own = [] if self._is_chosen else sorted(filter(_is_programs_own, self._sources))
        if own:
            logger.warning(
                "%s gets the same os.urandom, secrets and uuid4 in every run; if they must differ, draw them before "
                "flockmq.testing.run, and otherwise give it a seed", own[0],
            )  # fmt: skip

    @contextmanager
    def applied(self) -> Iterator[None]:
        """Use this seed in the calling thread, and print it if the block fails."""
        thread, real_bytes, real_seed = threading.get_ident(), os.urandom, random.Random.seed
        is_over = False  # `from os import urandom` within the block keeps the function below

        def urandom(size: int) -> bytes:
            caller = _caller()
            # Tests in other processes must not get the same temporary files.
            is_own = threading.get_ident() == thread or current_thread() is not None
            if is_over or not is_own or caller.startswith("tempfile:"):
                return real_bytes(size)
            if caller not in self._sources:
                self._sources[caller] = random.Random(f"{self.number} {caller}")  # noqa: S311 - it is to be predictable
            return self._sources[caller].randbytes(size)

        def seed(generator: random.Random, a: Any = None, version: int = 2) -> None:
            real_seed(generator, urandom(16) if a is None else a, version)

        with (
            patch.object(os, "urandom", urandom),
            patch.object(random, "_urandom", urandom),  # `secrets` draws from it
            patch.object(random.Random, "seed", seed),
            # A node paces its turns by their CPU time, and a device publishes what it uses.
            patch.multiple(time, thread_time_ns=int, thread_time=float),
            patch.object(os, "sched_yield", lambda: None),  # no receiver is in another process
            patch.object(CpuMeter, "percent", lambda _: 0.0),
            patch.object(LoopMeter, "load", lambda *_: IDLE),
            patch.object(status, "free_fraction", lambda _: _DISK_FREE),
            patch.multiple(telemetry, rss_mb=lambda: _RSS_MB, temperature_c=lambda: None),
        ):
            try:
                yield
            except BaseException:
                sys.stderr.write(f"flockmq.testing: this run failed with {self._how}\n")
                raise
            finally:
                is_over = True


def _caller() -> str:
    """Return the module and the name of the function that asks for random numbers."""
    frame = inspect.currentframe()
    while frame is not None and frame.f_globals.get("__name__") in _GENERATORS:
        frame = frame.f_back
    return "" if frame is None else f"{frame.f_globals.get('__name__')}:{frame.f_code.co_name}"


def _is_programs_own(caller: str) -> bool:
    """Return whether a `_caller` belongs neither to flockmq nor to Python or an installed library."""
    module = caller.partition(":")[0]
    file = getattr(sys.modules.get(module), "__file__", None) or ""
    is_pythons = module.partition(".")[0] in sys.stdlib_module_names
    return not (module.startswith("flockmq") or is_pythons or "-packages" in file)


def _from_environment() -> int:
    text = os.environ.get(SEED_VARIABLE, "").strip() or "1"
    try:
        return int(text)
    except ValueError:
        raise ConfigError(f"{SEED_VARIABLE} is {text!r}; set a whole number, such as 7") from None
