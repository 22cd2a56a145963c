"""Follows docs/guide/camera.md, with a generated detector that takes red for a person, and generated films."""

import subprocess

from tests.features.cameras.scripted import DETECTOR, RED, film, yard
from tests.project.docs.pages import append, blocks, edit

PAGE = "docs/guide/camera.md"
STAND_INS = f"""
pip() {{ :; }}
wget() {{
  case $3 in
    *_edgetpu.tflite) cp '{DETECTOR.with_stem("detector_edgetpu")}' "$2" ;;
    *.tflite) cp '{DETECTOR}' "$2" ;;
    *) printf 'person\\ncar\\n' > "$2" ;;
  esac
}}
"""


def add_camera(folder):
    """Give a new swarm, whose folder is called my-swarm, the page's files and settings."""
    (download,) = blocks(PAGE, "Get a detector and two videos")
    subprocess.run(["bash", "-ec", STAND_INS + download.text], cwd=folder.parent, check=True)
    film(folder / "r1.mp4", [yard()] * 5, codec="mp4v")
    film(folder / "r2.mp4", [yard((2, 1, RED))] * 5, codec="mp4v")
    inputs, camera = blocks(PAGE, "Add the camera")
    edit(folder / "rover.toml", 'inputs.rock_m = "floor/map/nearest.rock.distance_m"', inputs.text)
    append(folder / "rover.toml", camera.text)
