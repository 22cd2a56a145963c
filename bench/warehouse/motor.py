"""The robot's motor, an MQTT client on virtual time, and the figures of the commands that it gets."""

from __future__ import annotations

import asyncio
import math
import time
from itertools import pairwise
from typing import cast

from bench.common.figures import median, percentile
from bench.warehouse.hall import ROBOT
from bench.warehouse.stand_ins import PROBE_STEP_M, Topics, probe_m
from flockmq_broker.mqtt import packets


class Motor(asyncio.Protocol):
    """Subscribes to the robot's command, and notes each value with its time."""

    def __init__(self) -> None:
        self.commands: list[tuple[int, float]] = []

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Connect and subscribe."""
        subscribe = packets.encode_subscribe(1, [(Topics.of(ROBOT).command, 0)])
        cast("asyncio.Transport", transport).write(packets.encode_connect("motor", 0) + subscribe)

    def data_received(self, data: bytes) -> None:
        """Note the commands. Each packet is so short that it arrives whole, and its length has one byte."""
        while data:
            packet, data = data[: 2 + data[1]], data[2 + data[1] :]
            if packet[0] >> 4 == packets.PUBLISH:
                self.commands.append((time.monotonic_ns(), float(packet[4 + packet[3] :])))

    def fallback_ms(self, window: range, fallback: float) -> float:
        """Return for how long the command was its fallback."""
        spans = pairwise([(0, fallback), *self.commands, (window.stop, fallback)])
        return sum(
            max(min(end, window.stop) - max(at, window.start), 0) / 1e6
            for (at, value), (end, _) in spans
            if value == fallback
        )

    def answers(self, probes_ns: list[int], window: range) -> dict[str, float]:
        """Return how long the probe's reports waited for their commands, and the longest gap between two of these.

        A newer report's command also answers the reports before it.
        """
        answered_ns = {}
        for number, sent_ns in enumerate(probes_ns):
            if sent_ns in window:
                limit_m = probe_m(number) + PROBE_STEP_M / 2
                answers = (
                    at
                    for at, value in self.commands
                    if at >= sent_ns - 1_000 and 0 < value < limit_m
                )
                answered_ns[sent_ns] = next(answers, math.inf)
        waits_ms = [max(at - sent, 0) / 1e6 for sent, at in answered_ns.items()]
        return {
            "p50_ms": median(waits_ms),
            "p99_ms": percentile(waits_ms, 99),
            "gap_ms": max(b - a for a, b in pairwise(answered_ns.values())) / 1e6,
            "unanswered": waits_ms.count(math.inf),
        }
