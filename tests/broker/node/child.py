"""A device in a process of its own, for tests that kill it: `python -m tests.broker.node.child NAME STATE [disk]`.

Prints `port N`. Takes one command per line: `dial NAME PORT`; `die`, which kills it as soon as it has sent frames,
before it ends that turn; and `publish FIRST`, which publishes numbers on `t` from FIRST on until the process ends, five
a turn. It writes `try N` before the last of five is published, and `kept N` after it is acknowledged.
"""

import asyncio
import os
import signal
import sys
from collections import deque
from pathlib import Path

from flockmq_broker.mesh.repair import repair
from flockmq_broker.node.node import BrokerNode
from flockmq_broker.server.links.link import Neighbour
from flockmq_broker.storage.store.state_store import Store

TURN = 5
TURNS_MAX = 20
NUMBERS_MAX = 100_000
GAP_TIMEOUT_AWAY_MS = 600_000
"""A killed device may start slowly, where other tests use the processors."""


def write_line(text):
    os.write(1, text.encode() + b"\n")  # unbuffered, since the process may be killed at any moment


async def publish(node, first):
    kept = deque()

    async def settle(last):
        await node.committed()
        write_line(f"kept {last}")

    for number in range(first, NUMBERS_MAX, TURN):
        last = number + TURN - 1
        write_line(f"try {last}")
        for each in range(number, last + 1):
            node.publish_nowait("t", b"%d" % each, qos=1)
        kept.append(asyncio.ensure_future(settle(last)))
        await asyncio.sleep(0.001)
        if len(kept) > TURNS_MAX:
            await kept.popleft()


def die(node):
    send_frames = node.links.send_frames

    def send_and_die(now_ns):
        if send_frames(now_ns):
            os.kill(os.getpid(), signal.SIGKILL)

    node.links.send_frames = send_and_die


async def main(name, state, *options):
    node = BrokerNode(name, Store(Path(state), relay_log_on_disk="disk" in options), port=0)
    await node.start()
    write_line(f"port {node.port}")
    reader = asyncio.StreamReader()
    loop = asyncio.get_running_loop()
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
    publishing = None
    while line := await reader.readline():
        verb, *arguments = line.decode().split()
        if verb == "dial":
            node.dial(Neighbour(arguments[0], "127.0.0.1", int(arguments[1])))
        elif verb == "die":
            die(node)
        else:
            publishing = asyncio.ensure_future(publish(node, int(arguments[0])))
    if publishing is not None:
        publishing.cancel()
    await node.stop()


if __name__ == "__main__":
    repair.GAP_TIMEOUT_AWAY_MS = GAP_TIMEOUT_AWAY_MS
    asyncio.run(main(*sys.argv[1:]))
