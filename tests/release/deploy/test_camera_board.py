"""The folder of docs/guide/camera.md on a booted board, whose rover drives before it gets its camera.

A film in the board's own device.toml stands in for the USB camera. The stand-in for libedgetpu runs the compiled file,
and a plain file stands in for the device file of a PCIe Coral.
"""

import shutil

from tests.project.docs.guide.camera_folder import add_camera
from tests.project.docs.pages import append, blocks, commands, edit
from tests.release.deploy.boards import MARKS, board_network, output_of
from tests.support import program

pytestmark = MARKS

PAGE = "docs/guide/boards.md"
PUBLISH, STATUS = commands(PAGE, "Publish the models")
UPDATE, _ = commands(PAGE, "Update the folder")
IMPORT_OPENCV = "/opt/flockmq/bin/python -c 'import cv2'"
STATE = "/var/lib/flockmq"
PLUG_IN_CORAL = f"""set -e
sudo cp ~/libedgetpu.so.1 /usr/lib/
sudo install -m 666 /dev/null /dev/apex_0
sudo -u flockmq mkdir -p {STATE}/tpu/usb/2-1/2-1:1.0
sudo mkdir -p /etc/systemd/system/flockmq.service.d
printf '[Service]\\nEnvironment=FLOCKMQ_STUB_TPU={STATE}/tpu\\n' |
  sudo tee /etc/systemd/system/flockmq.service.d/tpu.conf
sudo systemctl daemon-reload
"""


def until_speed(board, condition):
    board.until_message(
        "flock/v1/swarm/sensor/rover1/pose", lambda pose: condition(pose["speed_mps"])
    )


def plug_in_camera(board):
    """Override the camera as the page shows, and give it a film as its source."""
    (override,) = (block.text for block in blocks(PAGE, "Change a single board"))
    board.shell(f"sudo install -o flockmq ~/my-swarm/r2.mp4 {STATE}/camera.mp4")
    append(board.card / STATE[1:] / "device.toml", f'{override}source = "camera.mp4"\n')
    board.shell("sudo systemctl restart flockmq")


def test_driving_rover_gets_a_camera_and_keeps_it(tmp_path, library):
    def on_laptop(line):
        return " ".join(output_of(network.on_laptop(line), cwd=tmp_path).split())

    def copy_folder():
        shutil.copytree(folder, board.home / folder.name, dirs_exist_ok=True)

    folder = tmp_path / "my-swarm"
    program.output_of("swarm", "new", folder)
    with board_network() as network:
        board = network.boot("rover1", "bookworm")
        copy_folder()
        board.join(tmp_path, "swarm", folder.name)
        on_laptop(PUBLISH)
        until_speed(board, lambda speed: speed > 0)
        board.shell(IMPORT_OPENCV, fails=True)

        add_camera(folder)
        copy_folder()
        shutil.copy(library, board.home / "libedgetpu.so.1")
        board.shell(PLUG_IN_CORAL)
        assert "installing OpenCV" in board.shell(f"{UPDATE} --force")
        board.shell(IMPORT_OPENCV)
        board.until_printed("flockmq status || true", "front has no detector")
        until_speed(board, lambda speed: speed == 0)
        assert "the fleet keeps its version of drive" in on_laptop(PUBLISH)
        board.until_printed("flockmq status || true", "front (/dev/video0): silent")
        until_speed(board, lambda speed: speed == 0)

        plug_in_camera(board)
        board.until_message("flock/v1/swarm/sensor/rover1/front", lambda seen: seen.get("person"))
        until_speed(board, lambda speed: speed > 0)
        board.until_printed("flockmq status || true", "runs the detector detect")
        assert "runs the detector detect" in on_laptop(f"{STATUS} || true")

        edit(board.home / "my-swarm/rover.toml", 'detector = "detect"', 'detector = "detcet"')
        assert "the update was undone" in board.shell(UPDATE, fails=True)
        until_speed(board, lambda speed: speed > 0)
