"""Robots on one map, and the rows that their models would get."""

import asyncio
import time

from flockmq_agent.inference.local.field_inputs import make

ROBOT = {"pose": "pose", "body": {"kind": "robot", "radius_m": 0.15}}


async def publish_pose(fleet, name, x_m, y_m=0, heading_rad=0, **fields):
    pose = {"x_m": x_m, "y_m": y_m, "heading_rad": heading_rad, **fields}
    await fleet.device(name).publish(f"flock/v1/home/sensor/{name}/pose", pose)


async def stand(fleet, seconds, **poses):
    """Let each robot publish the same pose ten times a second."""
    for _ in range(round(seconds * 10)):
        for name, pose in poses.items():
            await publish_pose(fleet, name, **pose)
        await asyncio.sleep(0.1)


def rows(fleet, name, kind, *columns, **keys):
    """Return the rows that are not empty, by their ids."""
    fields = make(name, {"inputs": {"x": {"nearest": 6, "kinds": kind, "of": columns, **keys}}})
    fields.look(fleet.device(name).world, time.monotonic_ns())
    values = fields.known_inputs()[0]["x"].reshape(6, -1).astype(float).round(2).tolist()
    ids = fields.row_ids()["x"]
    assert len(set(ids) - {None}) == 6 - ids.count(None), f"an object has two rows: {ids}"
    return {key: row for key, row in zip(ids, values, strict=True) if key is not None}
