"""Robots that are held from their start."""

COMMAND = {
    "topic": "robots/{device}/speed", "input": {"nearest": ["person"]}, "curve": [[1, 0.0], [4, 1.5]],
    "watched": {"range_m": 3}, "fallback": 0.2, "safe": "low",
}  # fmt: skip


async def add_robot(fleet, name, **tables):
    """Add a robot without observers, which is held at 0 until it is released."""
    return await fleet.add_device(
        {"device": name, "floor": {"pose": [0, 0, 0]}, "command": [COMMAND], **tables}
    )


def speed_of(robot):
    return robot.report()["commands"][0]["value"]
