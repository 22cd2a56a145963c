"""Reads poses whose direction is a quaternion, such as those of ROS. This module does no I/O."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Any, Final

from flockmq_agent.contract.position_keys import PlacementError

if TYPE_CHECKING:
    from collections.abc import Mapping

_ROTATIONS: Final = ("orientation", "rotation", "quaternion", "q")
_POSITIONS: Final = ("position", "translation")
_WRAPPERS: Final = ("pose", "pose", "transform")
"""ROS nests a pose once in `PoseStamped` and `TransformStamped`, and twice in `Odometry`."""
_FLAT: Final = {f"q{axis}": axis for axis in "xyzw"}
LENGTH_ERROR_MAX: Final = 0.02
"""How far a quaternion's length may be from 1. Rounding to two decimals stays within that."""
TILT_RAD_MAX: Final = math.radians(60)
"""No robot drives on a steeper slope, but a camera's optical frame or an inverted IMU is tilted by more."""
_EXAMPLE: Final = '"orientation": {"x": 0, "y": 0, "z": 0, "w": 1}'


def with_heading(fields: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return a pose's fields with `heading_rad` in place of a quaternion, and `x_m` and `y_m` in place of `position`.

    A pose without a quaternion is returned unchanged.

    Raises:
        PlacementError: The quaternion is ambiguous, or is not that of an upright robot.
    """
    flat = dict(fields)
    for wrapper in _WRAPPERS:
        if isinstance(flat.get(wrapper), dict):
            flat = flat.pop(wrapper) | flat
    quaternions = {
        key: flat.pop(key) for key in _ROTATIONS if isinstance(flat.get(key), dict | list | tuple)
    }
    if "qw" in flat:
        quaternions["qw"] = {axis: flat.pop(key) for key, axis in _FLAT.items() if key in flat}
    if not quaternions:
        return fields
    if len(quaternions) > 1:
        raise PlacementError(f"the pose has both {' and '.join(list(quaternions)[:2])}; give one")
    position: dict[str, Any] = next(
        (flat.pop(key) for key in _POSITIONS if isinstance(flat.get(key), dict)), {}
    )
    flat = {f"{axis}_m": position[axis] for axis in "xy" if axis in position} | flat
    if "lat" in flat and "x_m" not in flat:
        raise PlacementError(
            "a quaternion beside lat and lon may count from north or from east; "
            "give compass_deg, clockwise from north, or heading_rad, counter-clockwise from east"
        )
    return flat | {"heading_rad": _heading(*quaternions.popitem())}


def _heading(key: str, quaternion: object) -> float:
    """Return the direction of the robot's x axis on the floor."""
    if not isinstance(quaternion, dict):
        raise PlacementError(
            f"{key} of the pose is a list, in which w may be first or last; give names, as in {_EXAMPLE}"
        )
    parts = [({"x": 0, "y": 0} | quaternion).get(axis) for axis in "xyzw"]
    numbers = [
        part
        for part in parts
        if isinstance(part, int | float) and not isinstance(part, bool) and abs(part) <= 2
    ]
    if len(numbers) < len(parts) or abs(math.hypot(*numbers) - 1) > LENGTH_ERROR_MAX:
        raise PlacementError(
            f"the pose has {quaternion!r:.80}, which is not a quaternion of length 1; give one as in {_EXAMPLE}"
        )
    x, y, z, w = numbers
    if w * w + z * z - x * x - y * y < math.cos(TILT_RAD_MAX):
        raise PlacementError(
            "by its quaternion, the robot is on its side or upside down; "
            "give the orientation of its body, with x ahead and z up"
        )
    return math.atan2(2 * (w * z + x * y), w * w + x * x - y * y - z * z)
