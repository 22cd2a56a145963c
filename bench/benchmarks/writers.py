"""`writers`: measures how much memory a program on one device can consume on another, by kind of message.

For each kind, two new devices are started as `flockmq run` does. The second has a page, and therefore a history, and a
rule that watches all readings. A program on the first publishes FLOOD_BYTES under ever new names, in the form that
takes most memory when it is decoded. The figure is the peak growth of the second device's private memory.
"""

from __future__ import annotations

import asyncio
import sys
import time
from contextlib import suppress
from random import Random
from typing import TYPE_CHECKING, Final, NamedTuple

import orjson

from bench.brokers.raw_client import RawClient
from bench.common.memory import own_mb
from bench.common.processes import BenchFailed, Processes, free_port
from bench.common.progress import in_parts
from bench.common.result import BenchResult
from flockmq_broker.base.runtime.wall_clock import wall_ms
from flockmq_broker.mqtt.packets import encode_publish

if TYPE_CHECKING:
    from collections.abc import Callable

__all__ = ["KINDS", "run"]

FLOOD_BYTES: Final = 48_000_000
"""Payload bytes of one flood: more than a device may keep of it."""
COSTLY_BYTES: Final = 8_000_000
"""The flood's size for payloads that are slow to decode and then take 25 times as much memory."""
MESSAGES_MAX: Final = 20_000
QUICK_MESSAGES: Final = 5
AT_ONCE: Final = 200
AT_ONCE_BYTES: Final = 240_000
PAUSE_S: Final = 0.05
"""Pause after AT_ONCE messages or AT_ONCE_BYTES, so that the second device skips no readings."""
REFUSED_S: Final = 30.0
"""After this long without an acknowledgement, the first device is assumed to refuse further messages."""
SETTLE_S: Final = 3.0
_FIRST: Final = 'device = "d-1"\nsite = "home"\nstate = "{folder}"\n[broker]\nport = {port}\n'
_SECOND: Final = """\
device = "d-2"
site = "home"
state = "{folder}"
broker = {{ port = {port} }}
http = {{ port = 0 }}
neighbour = [{{ name = "d-1", host = "127.0.0.1", port = {first} }}]
rule = [{{ name = "all", when = "sensor/+/+/x", equals = "on" }}]
"""
_RANDOM: Final = Random(1)


class Kind(NamedTuple):
    """One kind of flood. In its topic, `{n}` stands for the message number."""

    topic: str
    payload: Callable[[int], bytes]
    retained: bool = False
    is_kept: bool = True
    """Whether the messages are published at QoS 1."""
    flood_bytes: int = FLOOD_BYTES


def _text(size: int = 60_000) -> str:
    return _RANDOM.randbytes(size // 2).hex()


def _json(fields: Callable[[int], dict[str, object]], size: int = 60_000) -> Callable[[int], bytes]:
    """Return payloads with these fields, and one more that readers ignore."""
    return lambda n: orjson.dumps({"at_ms": wall_ms(), **fields(n), "more": _text(size)})


def _result(n: int) -> dict[str, object]:
    numbers = dict.fromkeys(("tick_s", "horizon_s", "latency_ms", "state_age_ms"), 1)
    lists: list[list[int]] = [[]] * 19_000
    return {"name": f"n{n}", "version": "1", "forecast": [], "outputs": {"x": lists}, **numbers}


def _obstacle(_: int) -> dict[str, object]:
    place = {"approach": "", "distance_m": 1, "version": 1, "ttl_ms": 3_600_000}
    return {"kind": "car", "state": "present", **place}


def _alert(n: int) -> dict[str, object]:
    about = {"rule": "all", "device": "d-1", "name": f"n{n}"}
    return {**about, "state": "on", "id": "all-1", "value": 1, "by": "d-1"}


def _model_status(n: int) -> dict[str, object]:
    errors = {f"{each:x}": 1.5 for each in range(5_000)}
    files = {"manifest": "0" * 64, "sha256": "0" * 64, "refused": {}, "errors": errors}
    return {
        "name": f"n{n}",
        "version": "1",
        "state": "active",
        "reason": "",
        "running": None,
        **files,
    }


def _tasks(_: int) -> dict[str, object]:
    elements = {f"{task}": [["d-1:1", dot] for dot in range(1, 10)] for task in range(512)}
    return {"elements": elements, "context": {"d-1:1": 9}}


def _lesson(_: int) -> dict[str, object]:
    labels = {f"{label}": {"examples": 3, "mean": "AAA="} for label in range(64)}
    return {"space": "0" * 64, "labels": labels}


def _own(name: str) -> str:
    return f"flock/v1/home/{name}/d-1/n{{n}}"


_STATUS: Final = {"state": "up", "incarnation": 1, "refutation": 0, "by": "d-1"}
KINDS: Final = {
    "readings": Kind(
        _own("sensor"), _json(lambda _: {"x": [[]] * 19_000}, 0), flood_bytes=COSTLY_BYTES
    ),
    "readings with new fields": Kind(
        "flock/v1/home/sensor/d-1/one", _json(lambda n: {f"{n}-{k}": 1 for k in range(4_000)}, 0)
    ),
    "small readings": Kind(_own("sensor"), _json(lambda _: {"x": "on"}, 0)),
    "results": Kind(_own("inference"), _json(_result, 0), flood_bytes=COSTLY_BYTES),
    "obstacles": Kind(_own("obstacle"), _json(_obstacle)),
    "small obstacles": Kind(_own("obstacle"), _json(_obstacle, 0)),
    "counts": Kind(
        _own("count"), _json(lambda _: {"replicas": {f"{k}": [300, 1] for k in range(1_024)}}, 0)
    ),
    "hourly counts": Kind(
        _own("hourly"), _json(lambda _: {"from_ms": 0, "count": 1, "noise": 1}, 0)
    ),
    "tasks": Kind(_own("task"), _json(_tasks, 0)),
    "reports about models": Kind(_own("model-status"), _json(_model_status, 0)),
    "links": Kind(_own("link"), _json(lambda _: {"state": "up", "rtt_ms": 1}, 0)),
    "alerts": Kind("flock/v1/home/alert/all/d-1/n{n}", _json(_alert, 0)),
    "lessons": Kind(_own("lesson"), _json(_lesson)),
    "pictures": Kind(_own("picture"), lambda _: b"\xff\xd8\xff" + _RANDOM.randbytes(32_000)),
    "statuses in other sites": Kind("flock/v1/n{n}/status/d-1", _json(lambda _: _STATUS, 0)),
    "parts of calls": Kind(
        "flock/v1/home/call/d-2/trace/d-1/n{n}",
        lambda _: b"\x01\x00\x00\x00\x02" + _RANDOM.randbytes(60_000),
    ),
    "other topics, QoS 0": Kind("home/n{n}", lambda _: _RANDOM.randbytes(60_000), is_kept=False),
    "other topics, QoS 1": Kind("home/n{n}", lambda _: _RANDOM.randbytes(60_000)),
    "long topics": Kind("home/{n}/" + "\N{BIRD}" * 240, lambda _: b"1", is_kept=False),
    "large messages": Kind("home/n{n}", lambda _: _RANDOM.randbytes(1_000_000)),
    "retained values": Kind("home/n{n}", lambda _: _RANDOM.randbytes(60_000), retained=True),
    "small retained values": Kind("home/n{n}", lambda _: _RANDOM.randbytes(200), retained=True),
}


async def run(*, quick: bool = False, only: list[str] | None = None) -> BenchResult:
    """Flood with each kind of message, or with those in `only`."""
    result, grown = BenchResult("writers"), []
    async with Processes(timed=False) as processes:
        for name in in_parts(only or KINDS):
            try:
                grown.append(await _measure(processes, KINDS[name], quick=quick))
            except TimeoutError:
                raise BenchFailed(f"{name}: the second device receives nothing") from None
            result.add(name, grown_mb=grown[-1])
            await processes.clear()
    result.ratios["most_mb"] = max(grown)
    return result


async def _start(processes: Processes, config: str, first: int = 0) -> tuple[int, int]:
    """Start a device. Return its process and its port."""
    port, folder = free_port(), processes.directory("device")
    path = folder / "device.toml"
    path.write_text(config.format(folder=folder / "state", port=port, first=first))
    command = [sys.executable, "-P", "-m", "flockmq", "run", "--config", str(path)]
    return await processes.start_program("device", command, port), port


async def _measure(processes: Processes, kind: Kind, *, quick: bool) -> float:
    """Return the peak growth of the second device's memory, in MB."""
    _, first = await _start(processes, _FIRST)
    pid, second = await _start(processes, _SECOND, first)
    return await asyncio.to_thread(_flood, kind, first, second, pid, quick=quick)


def _flood(kind: Kind, first: int, second: int, pid: int, *, quick: bool) -> float:
    """Publish until the flood is complete, or the first device refuses further messages."""
    program, reader = RawClient(first, "program"), RawClient(second, "reader")
    with program.raw, reader.raw:
        reader.subscribe(["flock/v1/home/resources/d-1"], 0)
        reader.packet()  # both devices run
        highest = before = own_mb(pid)
        sent_bytes, unanswered = 0, []
        program.raw.settimeout(REFUSED_S)
        with suppress(TimeoutError, ConnectionError, BenchFailed):
            for number in range(QUICK_MESSAGES if quick else MESSAGES_MAX):
                topic, payload = kind.topic.format(n=number), kind.payload(number)
                program.raw.sendall(
                    encode_publish(
                        topic,
                        payload,
                        1 if kind.is_kept else 0,
                        packet_id=number + 1,
                        retained=kind.retained,
                    )
                )
                sent_bytes += len(payload)
                unanswered.append(len(payload))
                if sum(unanswered) >= AT_ONCE_BYTES or len(unanswered) >= AT_ONCE:
                    for _ in unanswered if kind.is_kept else ():
                        program.packet()
                    unanswered.clear()
                    time.sleep(PAUSE_S)
                    highest = max(highest, own_mb(pid))
                if sent_bytes >= kind.flood_bytes:
                    break
        time.sleep(0 if quick else SETTLE_S)
        return max(highest, own_mb(pid)) - before
