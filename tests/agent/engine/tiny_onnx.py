"""Builds tiny ONNX files that are not supported."""

from bench.models.onnx_file import HEAD, model, node, value

BFLOAT16 = 16


def other_numbers() -> bytes:
    """Return a model that takes numbers which numpy does not have."""
    x, y = (value(name, (1, 4), BFLOAT16) for name in "xy")
    return model([node("Identity", "x", "y")], [], [x], [y])


def many(count: int) -> bytes:
    """Return a model with this many inputs."""
    x = [value(chr(0x100 + number), (1, 4)) for number in range(count)]
    return model([node("Identity", "\u0100", "y")], [], x, [value("y", (1, 4))])


def empty() -> bytes:
    """Return a model with an empty tensor."""
    x, y = (value(name, (0, 4)) for name in "xy")
    return model([node("Add", "xx", "y")], [], [x], [y])


def of_another_format(version: int) -> bytes:
    """Return a file that declares another version of the format."""
    return HEAD[:1] + bytes([version]) + empty()[len(HEAD) :]
