"""Stands in for the hardware of one board in docs/guide/commission.md: `python -m ...hardware NAME`.

A camera streams its aisle, with a red figure at the place that the file `person` names. While the file `shelf` exists,
a part of its picture is another. A robot stands before its aisle, and its LiDAR finds nobody.
"""

import json
import sys
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import cv2
import paho.mqtt.client as mqtt

from tests.features.cameras.hall import hall, noisy
from tests.features.cameras.pinhole import Pinhole

AISLES_Y = {"1": 1.4, "2": 5.0, "3": 8.6}
"""By the last letter of a board's name."""
STREAM_PORT = 8554
"""It is free, since each board has a network of its own."""
WIDTH, HEIGHT = 320, 180
PERIOD_S = 0.1
"""The hardware's own pace: the page asks for ten frames, poses and scans a second. No test waits by it."""


def picture(camera):
    drawn = cv2.resize(hall(1), (WIDTH, HEIGHT))
    if Path("shelf").exists():
        drawn[70:160, 20:130] = (200, 120, 20)
    if place := Path("person").read_text().split():
        top, left, bottom, right = camera.person(*map(float, place))
        corners = ((round(x * WIDTH), round(y * HEIGHT)) for x, y in ((left, top), (right, bottom)))
        cv2.rectangle(drawn, *corners, (20, 20, 230), -1)
    return cv2.imencode(".jpg", noisy(drawn))[1].tobytes()


def be_camera(y_m):
    class Stream(BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(200)
            self.send_header("Content-Type", "multipart/x-mixed-replace; boundary=frame")
            self.end_headers()
            while True:
                jpeg = picture(Pinhole(0, y_m))
                head = f"--frame\r\nContent-Type: image/jpeg\r\nContent-Length: {len(jpeg)}\r\n\r\n"
                self.wfile.write(head.encode() + jpeg + b"\r\n")
                time.sleep(PERIOD_S)  # the frame rate of the camera

    Path("person").touch()
    ThreadingHTTPServer(("127.0.0.1", STREAM_PORT), Stream).serve_forever()


def be_robot(name, y_m):
    client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2)
    client.connect("127.0.0.1")
    client.loop_start()
    # The robots are staggered, so that none is near another.
    pose = {"x_m": 9.0 if name == "r2" else 5.0, "y_m": y_m, "heading_rad": 0.0}
    while True:
        client.publish(f"flock/v1/home/sensor/{name}/pose", json.dumps(pose))
        client.publish("local/flockmq/scan/lidar", "[]")
        time.sleep(PERIOD_S)  # the scan rate of the robot


if __name__ == "__main__":
    board = sys.argv[1]
    if board.startswith("cam"):
        be_camera(AISLES_Y[board[-1]])
    else:
        be_robot(board, AISLES_Y[board[-1]])
