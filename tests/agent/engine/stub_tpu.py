"""Fixtures for a fake Edge TPU: a delegate that is built from C."""

import shutil
import subprocess
from pathlib import Path

import pytest

from flockmq_agent.engine.edge_tpu import hardware, runner
from flockmq_agent.engine.edge_tpu.ownership import TpuPriority
from flockmq_agent.engine.edge_tpu.runner import EdgeTpuPreference


class StubTpu:
    """The USB ports of a machine, with the stand-in for libedgetpu. Files in `folder` make it fail."""

    def __init__(self, library, folder):
        self.library = library
        self.folder = folder
        for name in ("usb", "dev/bus/usb/002"):
            (folder / name).mkdir(parents=True)
        for name in ("opens", "dev/bus/usb/002/003"):
            (folder / name).touch()

    def preference(self, priority=TpuPriority.MODEL, device=""):
        return EdgeTpuPreference(priority.name.lower(), priority, device, self.library)

    def plug_in(self, port="2-1", speed=5000):
        stick = self.folder / "usb" / port
        (stick / f"{port}:1.0").mkdir(parents=True)
        attributes = {
            "busnum": 2,
            "devnum": 3,
            "speed": speed,
            "idVendor": "18d1",
            "idProduct": "9302",
        }
        for name, value in attributes.items():
            (stick / name).write_text(f"{value}\n")

    def unplug(self, port="2-1"):
        shutil.rmtree(self.folder / "usb" / port)

    def claim_elsewhere(self, port="2-1"):
        """Let another program open a stick. Return the link whose removal ends that program."""
        link = self.folder / "usb" / port / f"{port}:1.0" / "driver"
        link.unlink(missing_ok=True)
        link.symlink_to(self.folder)
        return link

    def opens(self):
        """Return the port of each stick that was opened."""
        return (self.folder / "opens").read_text().split()


@pytest.fixture(scope="session")
def library(tmp_path_factory):
    """Build a replacement for libedgetpu from C, and return its path."""
    if shutil.which("cc") is None:
        # A Pi need not have one, and everything else can be tested there.
        pytest.skip("no C compiler here, so there is no stand-in for libedgetpu: apt install gcc")
    built = tmp_path_factory.mktemp("edgetpu") / "libedgetpu_stub.so"
    source = Path(__file__).with_name("edgetpu_stub.c")
    subprocess.run(["cc", "-shared", "-fPIC", "-Wall", "-Werror", "-o", built, source], check=True)
    return str(built)


@pytest.fixture
def tpu(library, tmp_path, monkeypatch):
    """Return a machine with one fake Edge TPU, which models try again without much delay."""
    stub = StubTpu(library, tmp_path / "tpu")
    stub.plug_in()
    monkeypatch.setenv("FLOCKMQ_STUB_TPU", str(stub.folder))
    monkeypatch.setattr(hardware, "USB_DEVICES", stub.folder / "usb")
    monkeypatch.setattr(hardware, "DEVICE_FILES", stub.folder / "dev")
    monkeypatch.setattr(runner, "RETRY_S", 0.02)
    monkeypatch.setattr(runner, "BACKOFF_MAX_S", 0.2)
    return stub
