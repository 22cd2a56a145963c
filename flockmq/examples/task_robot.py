"""A robot that shares tasks with another one: `task_robot robot-a 1883 robot-b 1884`."""

import asyncio
import sys

import flockmq


async def work(node: flockmq.Node) -> None:
    """Do tasks until the program is stopped. If it starts again, it goes on where it was."""
    async with node.messages("$share/robots/tasks/+", session="worker") as jobs:
        async for job in jobs:
            async with job:  # if it fails, another robot gets the task
                await asyncio.sleep(0.1)  # drive and lift here instead
                await node.publish(f"done/{node.device}", job.topic, qos=1)


async def main(name: str, port: str, other: str, other_port: str) -> None:
    """Run one robot, whose state is in the folder of its name."""
    near = flockmq.Neighbour(other, "127.0.0.1", int(other_port))
    async with flockmq.Node(name, port=int(port), state=name, neighbours=[near]) as node:
        await work(node)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
