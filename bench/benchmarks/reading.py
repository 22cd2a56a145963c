"""`reading`: traces the functions that a reading passes through from a user's sensor to another device's model.

Both devices run in this process. From the moment at which the sensor yields a reading until the other device's features
have given the model its input, the profiler of Python reports each call of a function in `agent/`. Counts are those of
the reading with the fewest calls, so heartbeats do not count. `--only calls` also lists the functions in order.

Also measures the CPU time to decode such a reading, and to apply it to a world: the least of many rounds.
"""

from __future__ import annotations

import asyncio
import sys
import tempfile
import time
from collections import Counter
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import flockmq
import flockmq_agent
from bench.common.processes import BenchFailed
from bench.common.result import BenchResult
from bench.common.waiting import until
from bench.learning.spread import INPUTS, MODEL, SITE, packed
from flockmq_agent.contract import messages
from flockmq_agent.inference.local.field_inputs import ValueFields
from flockmq_agent.world.reducer import World
from flockmq_broker.topics.delivered import Delivered

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable
    from types import CodeType, FrameType

__all__ = ["run"]

READINGS: Final = 30
ARRIVES_WITHIN_S: Final = 10.0
ROUNDS: Final = 200
AT_ONCE: Final = 500
"""Readings in a round."""
READING: Final = {"rms": 0.42, "peak": 1.7, "rpm": 1450, "celsius": 41.5}
_AGENT: Final = Path(flockmq_agent.__file__).parent


class _CountingSensor:
    """Gives a reading when it is asked to, and notes the calls that follow."""

    ttl_ms = 1_000

    def __init__(self) -> None:
        self.asked = asyncio.Event()
        self.counted: list[list[CodeType]] = []
        self._calls: list[CodeType] = []

    async def observations(self) -> AsyncIterator[flockmq.Observation]:
        while await self.asked.wait():
            self.asked.clear()
            self._calls = []
            sys.setprofile(self._note)
            yield flockmq.Observation(time.monotonic_ns(), READING, name="motor")

    def has_arrived(self) -> bool:
        return not self.asked.is_set() and sys.getprofile() is None

    def _note(self, frame: FrameType, event: str, _: object) -> None:
        code = frame.f_code
        if event == "call" and code.co_filename.startswith(str(_AGENT)):
            self._calls.append(code)
        elif event == "return" and code is ValueFields.inputs.__code__:
            sys.setprofile(None)
            self.counted.append(self._calls)


async def run(*, quick: bool = False, only: list[str] | None = None) -> BenchResult:
    """Send readings one by one, and count."""
    with tempfile.TemporaryDirectory() as folder:
        counted = await _count(Path(folder), 5 if quick else READINGS)
    fewest = min(counted, key=len)
    calls = Counter(fewest)
    result = BenchResult("reading")
    result.add(
        "a reading",
        files=len({code.co_filename for code in calls}),
        functions=len(calls),
        calls=calls.total(),
        **_times(2 if quick else ROUNDS),
    )
    result.ratios["decode_us"] = result.systems["a reading"]["decode_us"]
    for code, number in calls.items() if only and "calls" in only else ():
        name = Path(code.co_filename).relative_to(_AGENT)
        sys.stdout.write(f"{number:4} {name}:{code.co_firstlineno} {code.co_qualname}\n")
    return result


async def _count(folder: Path, readings: int) -> list[list[CodeType]]:
    """Return the calls for each reading."""

    def config(name: str, **tables: Any) -> dict[str, Any]:
        state = str(folder / name)
        return {"device": name, "site": SITE, "state": state, "broker": {"port": 0}, **tables}

    manifest, sensor = packed(folder), _CountingSensor()
    inputs = {"x": [f"sensor/pump/motor/{field}" for field in READING][:INPUTS]}
    model: dict[str, Any] = {"name": MODEL, "directory": str(folder / "models"), "unsigned": True}
    model |= {
        "features": "flockmq_agent.inference.local.field_inputs:make",
        "options": {"inputs": inputs},
    }
    async with flockmq.Device(config("pump"), sensor=sensor) as pump:
        near = [{"name": "pump", "host": "127.0.0.1", "port": pump.node.port}]
        async with flockmq.Device(config("hall", model=model, neighbour=near)) as hall:
            await hall.publish_model(manifest)
            await until(lambda: hall.report()["models"].get(MODEL, {}).get("version"))
            await until(lambda: "pump" in hall.world.snapshot().peers)
            result = partial(pump.world.result, "hall", MODEL)
            for _ in range(readings):
                before = result()
                sensor.asked.set()
                try:
                    await until(sensor.has_arrived, within_s=ARRIVES_WITHIN_S)
                finally:
                    sys.setprofile(None)
                # The next reading must not count what becomes of the result. A busy machine may give none.
                await until(lambda: result() is not before, within_s=1)  # noqa: B023 - awaited here
    if not sensor.counted:
        raise BenchFailed("no reading has reached the model")
    return sensor.counted


def _times(rounds: int) -> dict[str, float]:
    """Return the microseconds to decode a reading, and to apply it, decoding included."""
    payload, topic = messages.encode_reading(READING), f"flock/v1/{SITE}/sensor/pump/motor"
    batch = [
        Delivered("pump", 1, clock, 0, topic, payload, retained=False, rebuild=False)
        for clock in range(AT_ONCE)
    ]

    def decode() -> None:
        for _ in batch:
            messages.decode("sensor", payload)

    def least_us(work: Callable[[], object]) -> float:
        times = []
        for _ in range(rounds):
            began_ns = time.thread_time_ns()
            work()
            times.append(time.thread_time_ns() - began_ns)
        return min(times) / AT_ONCE / 1000

    return {
        "decode_us": least_us(decode),
        "apply_us": least_us(lambda: World(SITE, "hall").apply_batch(batch, 1)),
    }
