"""The motors and sensors of docs/guide/swarm.md, for the tests on a laptop, in Compose and on boards."""

from tests.project.docs.pages import blocks

MOCK_PINS = {"GPIOZERO_PIN_FACTORY": "mock", "GPIOZERO_MOCK_PIN_CLASS": "mockpwmpin"}
WATCH_PINS = """
import os, threading, time
from gpiozero import Device

def watch(shown=None):
    while True:
        time.sleep(0.02)
        if len(getattr(Device.pin_factory, "pins", ())) < 7:  # the rover is still starting
            continue
        states = [float(Device.pin_factory.pin(number).state) for number in (23, 24, 17, 18)]
        if states != shown:
            os.write(1, f"pins {states}\\n".encode())
        shown = states
        if os.path.exists("bump"):
            Device.pin_factory.pin(22).drive_low()

threading.Thread(target=watch, daemon=True).start()
"""
"""Added to the page's file, this prints each change of the motors' pins. A file `bump` presses the bumper."""


def add_real_hardware(folder):
    (example,) = blocks("docs/guide/swarm.md", "Motors and sensors")
    (folder / example.lines[0].removeprefix("# ")).write_text(example.text)
