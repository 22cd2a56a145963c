"""The clients with which brokers are compared. Each workload starts its clients, and returns a function for one window.

A window raises `BenchFailed` if a message is lost, duplicated or reordered.
"""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from bench.brokers.paho_clients import PAYLOAD_BYTES
from bench.common.figures import percentile
from bench.common.processes import BenchFailed, program

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from bench.brokers.default_brokers import Ends
    from bench.common.processes import Processes, RoleProcess

__all__ = ["Window", "c_clients", "client_pairs", "paho", "raw_client"]

Window: TypeAlias = "Callable[[int], Awaitable[dict[str, float]]]"
"""Sends a number of messages, and returns figures. The first one is what a ratio compares."""
C_CLIENTS_S: Final = 60.0
SETTLE_S: Final = 0.3
"""Time for `mosquitto_sub` to subscribe."""


async def client_pairs(processes: Processes, ends: Ends, *, publishers: int) -> Window:
    """Start publishers with a subscriber each, which leave at most 20 messages unacknowledged."""
    role = "bench.brokers.client_pairs:ClientPairs"
    return _full_speed(
        await processes.start_role(
            f"pairs-{ends.near}", role, port=ends.near, publishers=publishers
        )
    )


async def raw_client(
    processes: Processes, ends: Ends, *, subscriptions: int = 0, **load: Any
) -> Window:
    """Start minimal clients, so that the broker sets the pace. `load` is for `Load.full_speed`."""
    clients = await processes.start_role(
        f"load-{ends.near}", "bench.brokers.load:Load", port=ends.near
    )
    await clients.ask("subscriptions", count=subscriptions)
    return _full_speed(clients, **load)


def _full_speed(clients: RoleProcess, **load: Any) -> Window:
    async def window(count: int) -> dict[str, float]:
        answer = await clients.ask("full_speed", count=count, **load)
        if answer["problem"]:
            raise BenchFailed(answer["problem"])
        return {"per_s": count / answer["taken_s"]}

    return window


async def paho(
    processes: Processes, ends: Ends, *, rate: float | None = None, **settings: Any
) -> Window:
    """Start paho clients, which measure the latency at a rate, or else the throughput."""
    near, far = (
        (ends.near_websocket, ends.far_websocket)
        if "transport" in settings
        else (ends.near, ends.far)
    )
    module = "bench.brokers.paho_clients:"
    subscriber = await processes.start_role(
        f"subscriber-{far}", module + "PahoSubscriber", port=far, **settings
    )
    publisher = await processes.start_role(
        f"publisher-{near}", module + "PahoPublisher", port=near, **settings
    )

    async def window(count: int) -> dict[str, float]:
        sent = await publisher.ask("publish", count=count, rate=rate)
        arrived = await subscriber.ask("take", count=count)
        if rate is None:
            return {"per_s": count / (arrived[-1] - sent[0][0]) * 1e9}
        latencies = [(at - since) / 1e6 for (since, _), at in zip(sent, arrived, strict=True)]
        acknowledged = [(at - since) / 1e6 for since, at in sent]
        return {
            "p50_ms": percentile(latencies, 50),
            "p99_ms": percentile(latencies, 99),
            "acknowledged_p50_ms": percentile(acknowledged, 50),
        }

    return window


async def c_clients(_: Processes, ends: Ends) -> Window:
    """Use `mosquitto_pub` and `mosquitto_sub` at full speed."""
    if program("mosquitto_pub") is None:
        raise BenchFailed("Debian's mosquitto-clients is missing")

    async def window(count: int) -> dict[str, float]:
        return {"per_s": await _c_clients_per_s(ends, count)}

    return window


async def _c_clients_per_s(ends: Ends, count: int) -> float:
    pipe = asyncio.subprocess.PIPE
    common = ("-h", "127.0.0.1", "-q", "1", "-t", "bench/c")
    subscriber = await asyncio.create_subprocess_exec(
        "mosquitto_sub", *common, "-p", str(ends.far), "-C", str(count), stdout=pipe
    )
    await asyncio.sleep(SETTLE_S)
    lines = b"".join(str(n).zfill(PAYLOAD_BYTES).encode() + b"\n" for n in range(count))
    started_s = time.monotonic()
    publisher = await asyncio.create_subprocess_exec(
        "mosquitto_pub", *common, "-p", str(ends.near), "-l", stdin=pipe
    )
    try:
        async with asyncio.timeout(C_CLIENTS_S):
            _, (output, _) = await asyncio.gather(
                publisher.communicate(lines), subscriber.communicate()
            )
    except TimeoutError:
        for process in (publisher, subscriber):
            if process.returncode is None:
                process.kill()
        raise BenchFailed(f"mosquitto_sub did not get {count} messages") from None
    taken_s = time.monotonic() - started_s
    if output != lines:
        raise BenchFailed("mosquitto_sub got other messages, or in another order")
    return count / taken_s
