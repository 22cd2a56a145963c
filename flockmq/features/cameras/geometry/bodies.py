"""Finds the place on the floor of the object in a box.

Each edge of a box spans a plane through the camera, which touches the object. For a person, these are four linear
equations in x, y and height, whichever way the camera looks. An edge at the image's border gives none.

A box that is too short has two explanations: somebody low, or somebody nearer whose legs are hidden. Both places are
returned, the likelier first. This module does no I/O.

From high above, somebody who lies can look upright, and is then placed at one end of the body, 0.8 m from its
middle.
"""

from __future__ import annotations

import math
from statistics import median
from typing import TYPE_CHECKING, Final, NamedTuple

import numpy as np

from flockmq_agent.core.interfaces.sensor import FloorPlace

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq.features.cameras.geometry.camera import Camera
    from flockmq.features.cameras.geometry.overlaps import Box

    Vector = tuple[float, float, float]
    Shape = Sequence[tuple[float, float]]

UPRIGHT: Final = ((0.0, 0.12), (0.82, 0.22), (1.0, 0.08))
"""A person as discs at the feet, the shoulders and the crown: the fraction of the height, and the radius in metres."""
UPPER_BODY: Final = ((0.5, 0.18), *UPRIGHT[1:])
EDGE_ERROR: Final = 0.04
"""The error of an edge at the feet or the head, as a fraction of the height (measured for Faster R-CNN)."""
SIDE_ERROR_M: Final = 0.11
"""The error of an edge at the side, where arms and legs swing."""
ERROR_M: Final = 0.08
"""The least error of a place along the line of sight."""
HEIGHT_ERROR: Final = 0.06
"""How much the heights of one kind differ, as a fraction."""
SHORT: Final = 2.0
"""A box is too short if its object is this many standard deviations below the usual height."""
WIDTHS_M: Final = (0.15, 1.0)
"""How wide somebody upright can look: a head alone, and with the arms out."""
BROAD_M: Final = 0.6
"""Somebody who looks wider than this takes a stride, or is nearer than it seems."""
CROUCHED: Final = 0.7
"""Somebody below this fraction of the usual height crouches, kneels or sits."""
STRETCHES: Final = (1.15, 1.45)
"""If most people seem taller by a factor in this range, the image is squeezed: at most from 16:9 into 704 x 576."""
STRETCH_BOXES: Final = 50
"""The boxes from which that factor is taken: ten seconds of one walker."""
LYING_M: Final = 0.2
"""The height of the middle of somebody who lies."""
LYING_SPAN_M: Final = 2.5
"""The longest diagonal of the box around somebody who lies."""
GIANT: Final = 1.3
"""Nobody is taller than this multiple of the usual height."""
LOW_CAMERA_M: Final = 1.0
"""A lower camera, as on a robot, looks along somebody who lies, so that only their near side tells the distance."""
LYING_RADIUS_M: Final = 0.5
"""From that side to their middle: between half of a body's width and half of its length."""
LOW_ERROR_M: Final = 0.3
"""How far the middle of somebody who lies can be from that of the box."""
BORDER: Final = 0.008
"""A box this near to the image's border is cut off by it."""
STEEP: Final = math.sin(math.radians(60))
"""A camera that is tilted further sees things from above, so that a box's lower edge is not their foot."""


class _Body(NamedTuple):
    """A fitted body. Its place is relative to the camera."""

    x: float
    y: float
    height_m: float
    covariance: Vector


class BoxLocator:
    """Places the boxes of one camera, up to `range_m` from it. It avoids numpy, which is slow for a few numbers.

    Floor points often cannot tell a squeezed image from a higher camera. If `may_be_squeezed`, people's heights do.
    """

    def __init__(self, camera: Camera, range_m: float, *, may_be_squeezed: bool) -> None:
        self._may_be_squeezed, self._stretch = may_be_squeezed, 1.0
        self._stretches: list[float] = []
        self._lens, self._range_m = camera.lens, range_m
        self._x, self._y, self._z = map(float, camera.position)
        self._to_floor: list[list[float]] = np.linalg.inv(camera.axes).tolist()
        self._handedness = math.copysign(1, np.linalg.det(camera.axes))
        self._height_error = math.hypot(HEIGHT_ERROR, min(camera.height_error, 1.0))
        self._is_steep = -self._ray(0.5, 0.5)[2] > STEEP

    def person(self, box: Box, height_m: float, others: Sequence[Box]) -> list[FloorPlace]:
        """Return the places at which a person may be, given the usual height and the frame's other boxes."""
        top, left, bottom, right = box
        corners = [
            self._ray(u, v) for u, v in ((left, top), (right, top), (right, bottom), (left, bottom))
        ]
        edges = [self._plane(corners[at - 1], corners[at]) for at in range(4)]
        margins = left, top, 1 - right, 1 - bottom
        seen = [edge for edge, margin in zip(edges, margins, strict=True) if margin > BORDER]
        foot = max(edges, key=lambda edge: edge[2])
        middle = self._ray((left + right) / 2, (top + bottom) / 2)
        height_m *= self._stretch
        error_m = height_m * self._height_error
        if foot not in seen:
            return self._places(middle, *self._cut_off(edges, seen, foot, height_m))
        whole = self._fit(edges, seen, UPRIGHT, height_m, 10 * error_m)
        if self._may_be_squeezed and len(seen) == len(edges):
            self._note_stretch(self._stretch * whole.height_m / height_m)
        angle = math.dist(corners[2], corners[3 if foot in edges[1::2] else 1])
        width_m = angle * math.hypot(whole.x, whole.y, self._z)
        above = [edge for edge in edges if edge is not foot]
        # From above, somebody who lies looks like a giant who stands at one end of the box.
        if whole.height_m > GIANT * height_m and self._span_m(corners) < LYING_SPAN_M:
            both = self._lying(box, middle), whole
            is_too_tall = whole.height_m > height_m + SHORT * error_m
            return self._places(middle, *(both if is_too_tall else both[::-1]))
        if whole.height_m > height_m - SHORT * error_m and self._is_in_range(whole, middle):
            if whole.height_m < height_m + SHORT * error_m:
                whole = self._fit(edges, seen, UPRIGHT, height_m, 2 * error_m)
            # From the height of a head or below, hidden legs make nobody seem short, but the width betrays them.
            if width_m > BROAD_M and self._z / height_m - 1 < 4 * HEIGHT_ERROR:
                return self._places(
                    middle, whole, self._fit(above, seen, UPPER_BODY, height_m, error_m)
                )
            return self._places(middle, whole)
        is_lying = width_m > max(WIDTHS_M[1], whole.height_m) or whole.height_m < 4 * LYING_M
        low = whole
        if is_lying:
            low = self._lying(box, middle) or whole
        elif whole.height_m < CROUCHED * height_m:  # such a body is as deep as it is wide
            radius_m = min(width_m, BROAD_M) / 2
            low = self._fit(
                edges, seen, ((0.0, radius_m), (0.7, radius_m), UPRIGHT[-1]), height_m, 10 * error_m
            )
        hidden = self._fit(above, seen, UPPER_BODY, height_m, error_m)
        width_m = angle * math.hypot(hidden.x, hidden.y, self._z - height_m / 2)
        if not WIDTHS_M[0] <= width_m <= WIDTHS_M[1]:
            return self._places(middle, low)
        if not is_lying and _is_behind(box, others):
            return self._places(middle, hidden, low)
        return self._places(middle, low, hidden)

    def thing(self, box: Box, height_m: float | None, others: Sequence[Box]) -> list[FloorPlace]:
        """Return the places of an object of unknown shape: its near side, or from above its middle."""
        top, left, bottom, right = box
        u = (left + right) / 2
        middle = self._ray(u, (top + bottom) / 2)
        if self._is_steep:
            return self._places(middle, self._at_height(middle, (height_m or 0.0) / 2, LOW_ERROR_M))
        foot, nearer = (
            self._at_height(self._ray(u, v), 0.0)
            for v in (bottom, bottom + EDGE_ERROR * (bottom - top))
        )
        if foot is None or nearer is None:
            return []
        distance_m, is_cut = math.hypot(foot.x, foot.y), bottom > 1 - BORDER
        foot = _stretched(foot, distance_m / 4 if is_cut else math.dist(foot[:2], nearer[:2]))
        head = self._at_height(self._ray(u, top), height_m) if height_m and top > BORDER else None
        if head is not None:
            head_m = math.hypot(head.x, head.y)
            error_m = head_m * head.height_m * self._height_error / abs(self._z - head.height_m)
            if distance_m - head_m > (0 if is_cut else SHORT * error_m):
                both = _stretched(head, error_m), foot
                return self._places(
                    middle, *(both if is_cut or _is_behind(box, others) else both[::-1])
                )
        return self._places(middle, foot)

    def _lying(self, box: Box, middle: Vector) -> _Body | None:
        if self._z >= LOW_CAMERA_M:
            return self._at_height(middle, LYING_M, LOW_ERROR_M)
        _, left, bottom, right = box
        near = self._at_height(self._ray((left + right) / 2, bottom), 0.0, LOW_ERROR_M)
        x, y, _ = _unit(middle[0], middle[1], 0.0)
        return near and near._replace(x=near.x + LYING_RADIUS_M * x, y=near.y + LYING_RADIUS_M * y)

    def _span_m(self, corners: Sequence[Vector]) -> float:
        """Return the mean diagonal of the ground behind a box."""
        a, b, c, d = (self._at_height(corner, LYING_M) for corner in corners)
        if not (a and b and c and d):
            return math.inf
        return (math.dist(a[:2], c[:2]) + math.dist(b[:2], d[:2])) / 2

    def _note_stretch(self, stretch: float) -> None:
        if stretch > 1 - HEIGHT_ERROR:  # lower boxes may be those of hidden legs
            self._stretches.append(stretch)
        if len(self._stretches) == STRETCH_BOXES:
            usual, self._stretches = median(self._stretches), []
            self._stretch = usual if STRETCHES[0] <= usual <= STRETCHES[1] else 1.0

    def _cut_off(
        self, edges: list[Vector], seen: list[Vector], foot: Vector, height_m: float
    ) -> tuple[_Body, ...]:
        """Return the bodies of somebody whose feet are beyond the image: upright, and low at its very border."""
        error_m = height_m * self._height_error
        upright = self._fit(edges, seen, UPRIGHT, height_m, error_m)
        furthest = self._fit(edges, [*seen, foot], UPRIGHT, height_m, 10 * error_m)
        if math.hypot(*furthest[:2]) < math.hypot(*upright[:2]):
            return (furthest._replace(covariance=upright.covariance),)
        return (upright, furthest) if furthest.height_m < height_m - SHORT * error_m else (upright,)

    def _fit(
        self, edges: list[Vector], seen: list[Vector], shape: Shape, height_m: float, error_m: float
    ) -> _Body:
        """Return the body that touches the planes best, by weighted least squares with a prior for its height."""
        xx = yy = 1e-6
        xy = xh = yh = x = y = 0.0
        hh = error_m**-2
        h = hh * height_m
        for edge in edges:
            a, b, up = edge
            level = math.hypot(a, b)
            _, fraction, radius = min([(up * s * height_m - r * level, s, r) for s, r in shape])
            c, target = up * fraction, up * self._z + radius * level
            # The body may reach a metre beyond an edge that is cut off.
            weight = (
                1 / ((up * EDGE_ERROR * height_m) ** 2 + (level * SIDE_ERROR_M) ** 2)
                if edge in seen
                else 1.0
            )
            wa, wb, wc = weight * a, weight * b, weight * c
            xx, xy, yy = xx + wa * a, xy + wa * b, yy + wb * b
            xh, yh, hh = xh + wa * c, yh + wb * c, hh + wc * c
            x, y, h = x + wa * target, y + wb * target, h + wc * target
        # Eliminate the height, and invert the remaining two equations.
        xx, xy, yy = xx - xh * xh / hh, xy - xh * yh / hh, yy - yh * yh / hh
        x, y, determinant = x - xh * h / hh, y - yh * h / hh, xx * yy - xy * xy
        xx, xy, yy = yy / determinant, -xy / determinant, xx / determinant
        x, y = xx * x + xy * y, xy * x + yy * y
        return _Body(x, y, (h - xh * x - yh * y) / hh, (xx, xy, yy))

    def _at_height(self, ray: Vector, height_m: float, error_m: float = ERROR_M) -> _Body | None:
        """Return where a ray has a height; None if it never has."""
        if (height_m - self._z) * ray[2] < 1e-6:
            return None
        length = (height_m - self._z) / ray[2]
        return _Body(ray[0] * length, ray[1] * length, height_m, (error_m**2, 0.0, error_m**2))

    def _places(self, ray: Vector, *bodies: _Body | None) -> list[FloorPlace]:
        return [
            FloorPlace(self._x + body.x, self._y + body.y, body.covariance)
            for body in bodies
            if body and self._is_in_range(body, ray)
        ]

    def _is_in_range(self, body: _Body, ray: Vector) -> bool:
        """Return whether a body is near enough, and not behind the camera, where the planes meet again."""
        ahead_m = body.x * ray[0] + body.y * ray[1] + (body.height_m / 2 - self._z) * ray[2]
        return ahead_m > -WIDTHS_M[1] and math.hypot(body.x, body.y) <= self._range_m

    def _ray(self, u: float, v: float) -> Vector:
        """Return `Camera.rays` of one point, with a length of one."""
        lens, bent = self._lens, 0.0
        x, y = (u - lens.centre[0]) / lens.focal[0], (v - lens.centre[1]) / lens.focal[1]
        for term in reversed(lens.bend):
            bent = (bent + term) * (x * x + y * y)
        return _unit(*[a * x + b * y + c * (1 + bent) for a, b, c in self._to_floor])

    def _plane(self, start: Vector, end: Vector) -> Vector:
        """Return the inward normal of the plane through two corners of a box, which are in clockwise order."""
        (a, b, c), (x, y, z), sign = start, end, self._handedness
        return _unit(sign * (b * z - c * y), sign * (c * x - a * z), sign * (a * y - b * x))


def _unit(x: float, y: float, z: float) -> Vector:
    length = math.hypot(x, y, z) or 1.0
    return x / length, y / length, z / length


def _stretched(body: _Body, along_m: float) -> _Body:
    """Return a body with a further error along the line of sight."""
    (xx, xy, yy), (x, y, _), extra = (
        body.covariance,
        _unit(body.x, body.y, 0.0),
        min(along_m, 20.0) ** 2,
    )
    return body._replace(covariance=(xx + extra * x * x, xy + extra * x * y, yy + extra * y * y))


def _is_behind(box: Box, others: Sequence[Box]) -> bool:
    """Return whether half of a box's lower edge is inside a nearer box."""
    _, left, bottom, right = box
    return any(
        other[0] < bottom < other[2]
        and min(right, other[3]) - max(left, other[1]) > (right - left) / 2
        for other in others
    )
