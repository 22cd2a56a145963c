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

    def person(self, x, y):
        """Return the top, left, bottom and right of a person's box."""
        (middle, bottom), (_, top) = self.image_point(x, y), self.image_point(x, y, 1.7)
        half_width = (bottom - top) / 6 / ASPECT
        return top, middle - half_width, bottom, middle + half_width
