"""A module with the documented interface of picamera2 0.3.36, as far as the camera sensor uses it.

It refuses what the real one refuses: unknown keys, odd sizes, use in the wrong order, and more requests at once than it
has buffers.
"""

import os
import threading
from types import ModuleType

import numpy as np

BUFFERS = 4
SENSOR = (3280, 2464)
WHOLE = (0, 0, *SENSOR)


class Bench:
    """The cameras that are connected, and what programs did with them.

    Attributes:
        cameras: Number to the picture that the camera sees, any size; None: it is silent.
        busy: Another program uses the cameras.
        delivered: The format of the pictures.
        rounded: The size that the hardware makes of a requested one.
        period_s: The time between frames.
        opened: The cameras that are open now.
        set: The controls that were set last.
        stream_keys: The keys that this version of picamera2 knows.
    """

    def __init__(self):
        self.cameras = {}
        self.busy = False
        self.delivered = "BGR888"
        self.rounded = lambda size: size
        self.period_s = 0.0
        self.opened = []
        self.set = {}
        self.stream_keys = {"format", "size", "stride", "preserve_ar"}

    def module(self):
        """Return the module `picamera2`."""
        module = ModuleType("picamera2")
        module.Picamera2 = type("Picamera2", (_Picamera2,), {"bench": self})
        return module


class _Picamera2:
    bench = None

    @classmethod
    def global_camera_info(cls):
        return [{"Num": number, "Model": "imx219"} for number in sorted(cls.bench.cameras)]

    def __init__(self, camera_num=0):
        self.notifyme_r, self.notifyme_w = os.pipe2(os.O_NONBLOCK)
        self.notifymeread = os.fdopen(self.notifyme_r, "rb")
        self.is_open = False
        self._number = self.global_camera_info()[camera_num]["Num"]
        if self.bench.busy:
            busy = RuntimeError("Failed to acquire camera: Device or resource busy")
            raise RuntimeError("Camera __init__ sequence did not complete.") from busy
        self.is_open = True
        self.bench.opened.append(self)
        self.sensor_resolution = SENSOR
        self._config = {}
        self._started = False
        self._free = threading.Semaphore(BUFFERS)
        self._cancelled = threading.Event()

    def create_preview_configuration(self, main={}, raw={}):  # noqa: B006 - as there
        for stream in (main, raw):
            bad = stream.keys() - self.bench.stream_keys
            if bad:
                raise ValueError(f"Bad key {bad}")
        usual = {"format": "XBGR8888", "size": (640, 480), "preserve_ar": True}
        return {"main": usual | main, "raw": raw}

    def configure(self, config):
        assert not self._started
        for stream in config.values():
            if stream["size"][0] % 2 or stream["size"][1] % 2:
                raise RuntimeError("width and height should be even")
        assert config["main"]["format"] == "BGR888"
        size = self.bench.rounded(config["main"]["size"])
        self._config = config | {
            "main": config["main"] | {"format": self.bench.delivered, "size": size}
        }

    def camera_configuration(self):
        return self._config

    @property
    def camera_controls(self):
        return {"ScalerCrop": ((0, 0, 64, 64), WHOLE, (408, 0, 2464, 2464))}

    def set_controls(self, controls):
        assert controls.keys() <= self.camera_controls.keys()
        self.bench.set = controls

    def start(self):
        assert self._config
        self._started = True

    def stop(self):
        self._started = False

    def capture_request(self, wait=None):
        assert self._started
        assert self._free.acquire(timeout=5), "all buffers are with the program"
        if self.bench.cameras.get(self._number) is None:
            self._free.release()
            self._cancelled.wait(wait)
            raise TimeoutError
        self._cancelled.wait(self.bench.period_s)
        return _Request(self)

    def cancel_all_and_flush(self):
        self._cancelled.set()

    def close(self):
        if not self.is_open:
            return
        self.is_open = False
        self.bench.opened.remove(self)
        self.notifymeread.close()
        os.close(self.notifyme_w)


class _Request:
    def __init__(self, camera):
        self._camera = camera
        self._picture = camera.bench.cameras[camera._number]

    def make_array(self, name):
        width, height = self._camera.camera_configuration()[name]["size"]
        rows = np.arange(height) * self._picture.shape[0] // height
        columns = np.arange(width) * self._picture.shape[1] // width
        return self._picture[rows[:, None], columns]

    def release(self):
        assert self._camera is not None, "released twice"
        self._camera._free.release()
        self._camera = None
