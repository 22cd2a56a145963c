"""The fleet's objects as messages for Nav2's collision monitor and for RViz."""

import math
from array import array
from typing import Any, Final

from sensor_msgs.msg import PointCloud2, PointField
from std_msgs.msg import Header
from visualization_msgs.msg import Marker, MarkerArray

RING_POINTS: Final = 24
"""The monitor's sample configuration needs six points in a polygon, which is then a quarter of the ring."""
HEIGHT_M: Final = 0.3
"""The monitor takes points from 0.05 to 0.5 m by default."""
_POINT_BYTES: Final = 12


def cloud_of(objects: list[dict[str, Any]], radius_m: float, header: Header) -> PointCloud2:
    """Return a ring of points around each object."""
    numbers = array("f")
    for step in range(RING_POINTS):
        angle = step * math.tau / RING_POINTS
        dx, dy = radius_m * math.cos(angle), radius_m * math.sin(angle)
        for obstacle in objects:
            numbers.extend((obstacle["x_m"] + dx, obstacle["y_m"] + dy, HEIGHT_M))
    fields = [
        PointField(name=name, offset=4 * index, datatype=PointField.FLOAT32, count=1)
        for index, name in enumerate("xyz")
    ]
    data = array("B", numbers.tobytes())
    return PointCloud2(
        header=header, fields=fields, data=data, is_dense=True,
        height=1, width=len(data) // _POINT_BYTES, point_step=_POINT_BYTES, row_step=len(data),
    )  # fmt: skip


def markers_of(objects: list[dict[str, Any]], radius_m: float, header: Header) -> MarkerArray:
    """Return a cylinder for each object, in the namespace of its kind. It vanishes if the node falls silent."""
    markers = [Marker(header=header, action=Marker.DELETEALL)]
    for number, obstacle in enumerate(objects, 1):
        marker = Marker(header=header, id=number, ns=obstacle["kind"], type=Marker.CYLINDER)
        position = marker.pose.position
        position.x, position.y, position.z = float(obstacle["x_m"]), float(obstacle["y_m"]), 0.5
        marker.scale.x = marker.scale.y = 2 * radius_m
        marker.scale.z = marker.color.r = marker.color.a = 1.0
        marker.lifetime.sec = 1
        markers.append(marker)
    return MarkerArray(markers=markers)
