"""The motors of docs/guide/swarm.md on a booted board, with Debian's gpiozero and its mock pins."""

import shutil

from tests.project.docs.guide.real_hardware import MOCK_PINS, WATCH_PINS, add_real_hardware
from tests.project.docs.pages import append, commands
from tests.release.deploy.boards import DEADLINE_S, MARKS, REQUIREMENT, board_network, output_of
from tests.support import program

pytestmark = MARKS

PUBLISH, _ = commands("docs/guide/boards.md", "Publish the models")
UPDATE, LOG = commands("docs/guide/boards.md", "Update the folder")
AGENT_LOG = "sudo journalctl -o cat _SYSTEMD_INVOCATION_ID=$(systemctl show --value -p InvocationID flockmq-agent)"
SETTINGS = " ".join(f"{name}={value}" for name, value in MOCK_PINS.items())
MOCK_THE_PINS = f"""set -e
sudo mkdir /etc/systemd/system/flockmq-agent.service.d
printf '[Service]\\nEnvironment={SETTINGS}\\n' | sudo tee /etc/systemd/system/flockmq-agent.service.d/pins.conf
sudo systemctl daemon-reload
"""
HANG_ONCE = """
def hang_once(rover):
    if os.path.exists("hang"):
        os.remove("hang")
        time.sleep(3600)
    return {}

Rover.visible_rocks = hang_once
"""
LAST_PINS = "sudo journalctl -o cat -u flockmq-agent | grep '^pins' | tail -1"
STANDING = "pins [0.0, 0.0, 0.0, 0.0]"


def until_motors_turn(board):
    def turn(line):
        return line.startswith("pins") and STANDING not in line

    program.poll_until(lambda: board.shell(LAST_PINS), turn, DEADLINE_S)


def test_board_pretends_until_it_has_real_hardware_and_never_falls_back(tmp_path):
    program.output_of("swarm", "new", tmp_path / "my-swarm")
    with board_network() as network:
        board = network.boot("rover1", "bookworm")
        folder = shutil.copytree(tmp_path / "my-swarm", board.home / "my-swarm")
        board.join(tmp_path, "swarm", folder.name)
        output_of(network.on_laptop(PUBLISH), cwd=tmp_path)
        board.until_message("flock/v1/swarm/sensor/rover1/pose", lambda pose: pose["speed_mps"])
        assert "this rover simulates" in board.shell(LOG)

        add_real_hardware(folder)
        refusal = board.shell(UPDATE, fails=True)
        assert "the update was undone" in refusal
        assert "BadPinFactory" in board.shell("sudo journalctl -u flockmq-agent"), refusal

        board.shell(MOCK_THE_PINS)
        append(folder / "real_hardware.py", f"import serial\n{WATCH_PINS}{HANG_ONCE}")
        append(folder / "requirements-board.txt", REQUIREMENT)
        board.shell(UPDATE)
        until_motors_turn(board)
        assert "simulates" not in board.shell(AGENT_LOG)

        board.shell("sudo touch /opt/flockmq-swarm/agent-folder/hang")
        board.until_printed(LOG, "the rover stops because a sensor read is hanging")
        since_hang = "sudo journalctl -u flockmq-agent | sed -n '/read is hanging/,$p'"
        board.until_printed(since_hang, "this is rover1")  # by `restart_after_s`
        until_motors_turn(board)
        assert "Traceback" not in board.shell(since_hang)
