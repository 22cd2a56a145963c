"""An ideal camera above a floor, which gives the point pairs and boxes of generated scenes."""

import math
from typing import NamedTuple

ASPECT = 16 / 9


class Pinhole(NamedTuple):
    """A camera at x, y and a height, which looks along `heading` and `tilt` downwards."""

    x: float = 0.0
    y: float = 0.0
    heading: float = 0.0
    height_m: float = 4.0
    tilt: float = math.radians(35)

    def image_point(self, x, y, z=0.0):
        """Return where a point is in the image, in shares. The focal length is the image's height."""
        relative = complex(x - self.x, y - self.y) * complex(
            math.cos(self.heading), -math.sin(self.heading)
        )
        ahead, below, cos, sin = (
            relative.real,
            self.height_m - z,
            math.cos(self.tilt),
            math.sin(self.tilt),
        )
        depth = ahead * cos + below * sin
        return 0.5 - relative.imag / depth / ASPECT, 0.5 + (below * cos - ahead * sin) / depth

    def pairs(self, places):
        return [(*self.image_point(x, y), x, y) for x, y in places]

    def person(self, x, y, height_m=1.7):
        """Return the top, left, bottom and right of a person's box."""
        points = [
            self.image_point(
                x + radius * math.cos(step / 2), y + radius * math.sin(step / 2), share * height_m
            )
            for share, radius in ((0, 0.12), (0.82, 0.22), (1, 0.08))
            for step in range(13)
        ]
        us, vs = zip(*points, strict=True)
        return min(vs), min(us), max(vs), max(us)
