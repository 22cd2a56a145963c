"""The node's parameters, which the launch file describes."""

import math
from dataclasses import dataclass, fields


@dataclass(frozen=True)
class Settings:
    """The parameters and their defaults. An unusable value raises `ValueError`."""

    stamped: bool = False
    map_frame: str = "map"
    base_frame: str = "base_link"
    kind: str = "person"
    robot_radius_m: float = 0.3
    object_radius_m: float = 0.3
    acceleration_mps2: float = 2.5
    command: str = "local/speed"
    host: str = "127.0.0.1"
    port: int = 1883

    def __post_init__(self) -> None:
        for field in fields(self):  # ROS reads 1 as a whole number, whatever the parameter's type
            value, kind = getattr(self, field.name), type(field.default)
            if type(value) is int and kind in (float, str):
                object.__setattr__(self, field.name, kind(value))
            elif type(value) is not kind:
                raise ValueError(f"{field.name} is {value!r}; give a value like {field.default!r}")
        for name in ("robot_radius_m", "object_radius_m", "acceleration_mps2"):
            if not 0 < getattr(self, name) < math.inf:
                raise ValueError(f"{name} must be a number above 0")
        if not self.command or set(self.command) & set("+#{"):
            raise ValueError("command must be a whole topic, without +, # or {device}")
        if self.map_frame.lstrip("/") == self.base_frame.lstrip("/"):
            raise ValueError("map_frame and base_frame must differ, or the robot would never move")
