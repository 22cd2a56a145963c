"""A device loses its power: its disk has only what was synced, and each acknowledged message is still there."""

import os
import shutil
import subprocess
import threading
from pathlib import Path

import paho.mqtt.client as paho
import pytest
from paho.mqtt.enums import CallbackAPIVersion

from tests.support.program import PROGRAM, started
from tests.support.waiting import DEADLINE_S

pytestmark = pytest.mark.skipif(shutil.which("cc") is None, reason="needs a C compiler")

PAYLOAD_BYTES = 20_000


@pytest.fixture(scope="module")
def library(tmp_path_factory):
    """The library that copies what a program syncs."""
    path = tmp_path_factory.mktemp("library") / "synced_files.so"
    source = Path(__file__).with_name("synced_files.c")
    command = ["cc", "-shared", "-fPIC", "-O1", "-o", path, source, "-ldl", "-lpthread"]
    subprocess.run(command, check=True)
    return path


def broker(state, **options):
    command = [*PROGRAM, "broker", "--port", "0", "--state", str(state)]
    return started(command, **options)


def port_of(process):
    return int(process.stdout.readline().partition(";")[0].rpartition(":")[2])


def client(name, port, **callbacks):
    """Connect a client whose session stays."""
    made = paho.Client(CallbackAPIVersion.VERSION2, client_id=name, clean_session=False)
    for callback, function in callbacks.items():
        setattr(made, callback, function)
    made.connect("127.0.0.1", port)
    made.loop_start()
    return made


def left_by_power_cut(synced, to):
    """Write the files of the last synced list of names, each as it was synced; a file that never was is empty."""
    to.mkdir()
    for name in (synced / "names").read_text().split():
        (to / name).write_bytes((synced / name).read_bytes() if (synced / name).exists() else b"")
    return to


# The last one comes after the journal was moved into the database, which it is at 4 MiB.
@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize(
    "acknowledged_min", [30, *(pytest.param(count, marks=pytest.mark.slow) for count in (1, 300))]
)
def test_acknowledged_messages_survive_a_power_cut(tmp_path, library, acknowledged_min):
    state, synced = tmp_path / "state", tmp_path / "synced"
    for folder in (state, synced):
        folder.mkdir()
    watched = {"LD_PRELOAD": str(library), "SYNCED_FROM": str(state), "SYNCED_TO": str(synced)}
    acknowledged, enough, subscribed = [], threading.Event(), threading.Event()

    def on_publish(_client, _data, packet_id, *_):
        acknowledged.append(packet_id)
        if len(acknowledged) >= acknowledged_min:
            enough.set()

    with broker(state, env=os.environ | watched) as process:
        port = port_of(process)
        cursor = client("reader", port, on_subscribe=lambda *_: subscribed.set())
        cursor.subscribe("t", 1)
        assert subscribed.wait(DEADLINE_S)
        cursor.disconnect()
        cursor.loop_stop()
        writer = client("writer", port, on_publish=on_publish)
        numbers = {
            writer.publish("t", str(number).ljust(PAYLOAD_BYTES), qos=1).mid: number
            for number in range(acknowledged_min + 50)
        }
        assert enough.wait(DEADLINE_S)
        process.kill()
        process.wait()
        writer.loop_stop()
    promised = [numbers[packet_id] for packet_id in acknowledged]

    found, complete = [], threading.Event()

    def on_message(_client, _data, message):
        found.append(int(message.payload))
        if found[-1] == -1:
            complete.set()

    with broker(left_by_power_cut(synced, tmp_path / "after")) as process:
        cursor = client("reader", port := port_of(process), on_message=on_message)
        writer = client("writer-2", port)
        writer.publish("t", "-1", qos=1)
        assert complete.wait(DEADLINE_S)
        for each in (cursor, writer):
            each.disconnect()
            each.loop_stop()
    assert len(promised) >= acknowledged_min
    assert found[: len(promised)] == promised
