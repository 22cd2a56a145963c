"""docs/guide/boards.md, on two booted boards with Debian 12 and 13.

The commands are those of the page, except that `cp` stands in for `scp`, and addresses for the boards' names.
"""

import shutil
from concurrent.futures import ThreadPoolExecutor

from tests.project.docs.pages import append, commands, edit
from tests.release.deploy.boards import DEADLINE_S, MARKS, REQUIREMENT, board_network, output_of
from tests.support.paths import ROOT
from tests.support.program import started

pytestmark = MARKS

PAGE = "docs/guide/boards.md"
INIT, ISSUE, COPY, INVITE, INSTALL, BACK_UP = commands(PAGE, "Install the folder")
PUBLISH, STATUS = commands(PAGE, "Publish the models")
SUBSCRIBE, _ = commands(PAGE, "Watch from the laptop")
STOP, GO = commands(PAGE, "Stop all rovers")
UPDATE, LOG = commands(PAGE, "Update the folder")
PROCESSES = "systemctl show --property=InvocationID flockmq flockmq-agent"


class Laptop:
    """The user's machine, with the swarm's folder."""

    def __init__(self, network, folder):
        self.network, self.folder = network, folder
        self.swarm = folder / "my-swarm"
        shutil.copytree(ROOT / "deploy/swarm", self.swarm, dirs_exist_ok=True)

    def shell(self, line):
        return output_of(self.network.on_laptop(line), cwd=self.folder)

    def copy_to(self, board):
        self.shell(COPY.replace("rover1", board.name))


def install(laptop, boards):
    """Invite each board while those before it are still installing."""
    with ThreadPoolExecutor() as terminals:
        installations = []
        for board in boards:
            laptop.copy_to(board)
            invite = laptop.network.on_laptop("exec " + INVITE.replace("rover1", board.name))
            with started(invite, cwd=laptop.folder) as inviting:
                shown = next(line for line in inviting.stdout if "fleet enroll" in line)
                line = INSTALL.replace("CODE --at ADDRESS", shown.partition("enroll")[2].strip())
                installations.append(terminals.submit(board.shell, line))
                assert inviting.wait(DEADLINE_S) == 0
            board.shell("test ! -e /opt/flockmq")
        for board, installation in zip(boards, installations, strict=True):
            assert "the device and the agent are running" in installation.result()
            assert board.shell("find . ! -user pi") == ""


def until_driving(boards, version):
    """Wait until each of two boards sees the other one move, with this version of the model."""
    for board, other in (boards, boards[::-1]):
        results, poses = (
            f"flock/v1/swarm/{each}".format(other.name)
            for each in ("inference/{}/drive", "sensor/{}/pose")
        )
        board.until_message(results, lambda result: result["version"] == version)
        x_m = board.until_message(poses)["x_m"]
        board.until_message(poses, lambda pose, x_m=x_m: pose["x_m"] != x_m)


def edit_the_folder(laptop, boards):
    edit(
        laptop.swarm / "agent.py",
        "from rover_control",
        "import aiomqtt, serial\nfrom rover_control",
    )
    heartbeat = 'report.publish("local/flockmq/agent/pilot/heartbeat")'
    edit(
        laptop.swarm / "agent.py",
        "        for name, (x_m",
        f"        {heartbeat}\n        for name, (x_m",
    )
    (laptop.swarm / "requirements.txt").write_text(f"{REQUIREMENT}\n")
    edit(laptop.swarm / "rover.toml", "[http]\n", "[http]\nport = 8099\n")
    shutil.copytree(laptop.folder / "ca", laptop.swarm / "ca")
    for board in boards:
        laptop.copy_to(board)
        assert "writing bytecode" not in board.shell(UPDATE)
        assert f"this is {board.name} of site swarm" in board.shell(LOG)
        board.until_printed(
            "mosquitto_sub -C 1 -t local/flockmq/agents", f'{board.name}/pilot":"up"'
        )
        assert "127.0.0.1:8099" in board.shell("ss -ltn")
        assert board.shell("sudo find /opt/flockmq-swarm -name ca.key") == ""
        board.shell("/opt/flockmq/bin/python -c 'import serial'", fails=True)


def break_the_folder(laptop, board):
    before = board.shell(PROCESSES)
    for file, line, reason in (
        ("rover.toml", "[model", "/home/pi/my-swarm/rover.toml is not TOML"),
        ("rover.toml", "[histroy]", "histroy"),
        ("rover.toml", "inputs.x = 'no/such/path'", "no/such/path"),
        ("agent.py", "def", "SyntaxError"),
        ("requirements.txt", "./missing.whl", "pip cannot install"),
    ):
        append(board.home / "my-swarm" / file, line)
        assert reason in board.shell(UPDATE, fails=True)
        assert board.shell(PROCESSES) == before
        laptop.copy_to(board)
    edit(board.home / "my-swarm/agent.py", "from rover_control", "import numpi\nfrom rover_control")
    assert "No module named 'numpi'" in board.shell(UPDATE, fails=True)


def use_the_services_files(board):
    assert f"device {board.name} of site swarm" in board.shell("sudo flockmq doctor || true")
    assert "run the command with sudo" in board.shell("flockmq doctor")
    assert "systemctl" in board.shell("flockmq run", fails=True)
    board.shell("echo a-long-password | sudo flockmq user add anna --role viewer")
    assert "anna" in board.shell("sudo -u flockmq flockmq user list")
    assert (
        board.shell("sudo find /var/lib/flockmq -name agent-home -prune -o ! -user flockmq -print")
        == ""
    )


def test_page_leads_to_two_driving_rovers(tmp_path):
    with board_network() as network:
        first, second = boards = network.boot("rover1", "trixie"), network.boot("scout", "bookworm")
        laptop = Laptop(network, tmp_path)
        laptop.shell(f"{INIT} && {ISSUE}")
        install(laptop, boards)
        assert "published to the fleet" in laptop.shell(BACK_UP)
        laptop.shell(PUBLISH)
        until_driving(boards, "1")
        assert "scout" in laptop.shell(STATUS)
        assert "speed" in laptop.shell(SUBSCRIBE)

        rock = '{"kind": "rock", "x_m": 30, "y_m": 30, "ttl_s": 600}'
        first.shell(f"mosquitto_pub -q 1 -t local/flockmq/obstacle/granite/report -m '{rock}'")
        second.until_printed("mosquitto_sub -C 1 -t local/flockmq/obstacles", "granite")
        laptop.shell(PUBLISH.replace("my-swarm", "my-swarm drive-2").replace("-for 1", "-for 2"))
        until_driving(boards, "2")

        assert "stopped: rover1, scout" in laptop.shell(STOP)
        for board in boards:
            board.switch_off()
        for board in boards:
            board.switch_on()
        for board in boards:
            first.until_printed("flockmq status || true", f"{board.name}: the rover is stopped")
        laptop.shell(GO)
        until_driving(boards, "2")
        second.shell("sudo kill -9 $(systemctl show --value --property=MainPID flockmq-agent)")
        until_driving(boards, "2")

        edit_the_folder(laptop, boards)
        break_the_folder(laptop, first)
        until_driving(boards, "2")
        use_the_services_files(second)
        second.shell("sudo deploy/pi/install --remove --yes")
        assert second.shell("sudo find /opt /etc /var/lib -name '*flockmq*'") == ""
