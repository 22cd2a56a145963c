"""A rover on a booted board works again by itself, after a bad update, after its agent has hung, and after a boot.

The tests share one board, and each leaves it working. They judge that by the agent's commands for its pump.
"""

import shutil

import pytest

from tests.project.docs.pages import edit
from tests.release.deploy.boards import MARKS, board_network, output_of
from tests.support.paths import ROOT

pytestmark = MARKS

UPDATE = "sudo deploy/pi/install --swarm ~/sprayer --folder-only"
LOG = "sudo journalctl -u flockmq-agent"
MODEL = f"{ROOT}/deploy/swarm/drive-1.tflite --name dose --version 1 --task dose"
KEY = "/var/lib/flockmq/identity/own.key"
TIME_WAIT_S = 20


def copy_folder(board):
    shutil.copytree(ROOT / "tests/data/sprayer", board.home / "sprayer", dirs_exist_ok=True)


def until_spraying(board, *, other_than=None):
    """Wait until an agent turns results into commands, and return its process."""
    return board.until_message("pump", lambda command: command["process"] != other_than)["process"]


@pytest.fixture(scope="module")
def installed_board(tmp_path_factory):
    laptop = tmp_path_factory.mktemp("laptop")
    with board_network() as network:
        board = network.boot("apple", "bookworm")
        copy_folder(board)
        board.join(laptop, "orchard", "sprayer")
        for line in (
            f"flockmq model pack {MODEL} -o dose",
            "flockmq model publish dose --host apple.local --identity identity-desk --wait-for 1",
        ):
            output_of(network.on_laptop(line), cwd=laptop)
        yield board


@pytest.fixture
def board(installed_board):
    copy_folder(installed_board)
    until_spraying(installed_board)
    return installed_board


@pytest.mark.parametrize(("right", "wrong"), [("tasks", "tsaks"), ("distance_m", "distnace_m")])
def test_update_with_a_misspelt_input_or_path_is_not_kept(board, right, wrong):
    edit(board.home / "sprayer/rover.toml", right, wrong)
    assert wrong in board.shell(UPDATE, fails=True)
    until_spraying(board)


def test_update_whose_agent_blocks_at_its_start_is_undone(board):
    edit(board.home / "sprayer/agent.py", "asyncio.run(main())", "time.sleep(3600)")
    assert "no heartbeats come from sprayer" in board.shell(UPDATE, fails=True)
    until_spraying(board)


def test_agent_that_hangs_later_stops_its_pump_and_is_restarted(board):
    process = until_spraying(board)
    board.shell("mosquitto_pub -q 1 -t hang -m now")
    until_spraying(board, other_than=process)
    assert f"process {process} has stopped the pump" in board.shell(LOG)


def test_agent_that_blocks_after_a_boot_is_restarted(board):
    board.shell("sudo touch /var/lib/flockmq/agent-home/block-once")
    board.switch_off()
    board.switch_on()
    until_spraying(board)


def test_lost_agent_is_the_only_problem(board):
    def has_lasted(report):  # longer than the status waits before it names missing results
        return any(problem.get("for_s", 0) > 35 for problem in report["problems"])

    board.shell("sudo systemctl stop flockmq-agent")
    report = board.until_message("local/flockmq/status", has_lasted)
    board.shell("sudo systemctl start flockmq-agent")
    assert [problem["what"] for problem in report["problems"]] == ["the agent sprayer is lost"]


def test_deliberate_change_is_kept_with_force(board):
    edit(board.home / "sprayer/rover.toml", "inputs.tasks", "inputs.rows")
    board.shell(f"{UPDATE} --force")
    board.until_message(
        "local/flockmq/status", lambda report: "rows" in report["worker"]["problem"]
    )
    copy_folder(board)
    board.shell(UPDATE)


def test_new_flockmq_that_stops_the_rover_is_undone_and_folder_only_ignores_it(board):
    source = board.home / "flockmq/agent/flockmq_agent/operations/agents.py"
    original = source.read_text()
    source.write_text(f"{original}\nLocalAgents.heartbeat = lambda *_: None\n")
    try:
        board.shell(UPDATE)
        assert "no heartbeats" in board.shell("sudo deploy/pi/install", fails=True)
    finally:
        source.write_text(original)
    until_spraying(board)


def test_agent_can_neither_read_the_key_nor_change_the_devices_settings(board):
    agent = until_spraying(board)
    user = board.shell(f"stat -c %U /proc/{agent}").strip()
    as_agent = f"sudo nsenter --target {agent} --mount runuser -u {user} --"
    device = board.shell("systemctl show --value --property=MainPID flockmq").strip()
    for path in KEY, f"/proc/{device}/root{KEY}":
        board.shell(f"sudo test -r {path}")
        board.shell(f"{as_agent} test -r {path}", fails=True)
    board.shell(f"{as_agent} touch /opt/flockmq-swarm/folder/module.py")
    board.shell(f"sudo test ! -e /proc/{device}/root/opt/flockmq-swarm/folder/module.py")


def test_agent_of_an_earlier_installation_keeps_its_user_until_that_is_changed(board):
    def user():
        return board.shell(f"stat -c %U /proc/{until_spraying(board)}").strip()

    board.shell("sudo cp deploy/systemd/flockmq-agent.service /etc/systemd/system")
    assert "--agent-user" in board.shell(UPDATE)
    assert user() == "flockmq"
    edit(board.home / "sprayer/agent.py", "import json", "import jsno")
    assert "jsno" in board.shell(f"{UPDATE} --agent-user", fails=True)
    assert user() == "flockmq"
    copy_folder(board)
    assert "--agent-user" not in board.shell(f"{UPDATE} --agent-user")
    assert user() == "flockmq-agent"


def add_time_server(board):
    """Add a stand-in that answers 8 s after it starts. A board shares this machine's clock, and must not set it."""
    (board.card / "etc/systemd/system/time-server.service").write_text(
        "[Service]\nExecStartPre=sleep 8\nExecStart=touch /run/synchronised\nRemainAfterExit=yes\n"
        "[Install]\nWantedBy=multi-user.target\n"
    )
    program = board.card / "usr/local/bin/timedatectl"
    program.write_text("#!/bin/sh\n[ -e /run/synchronised ] && echo yes || echo no\n")
    program.chmod(0o755)


def moment_s(board, unit, event="ExecMainStart"):
    return int(board.shell(f"systemctl show --value -p {event}TimestampMonotonic {unit}")) / 1e6


def reboot(board, *, has_time_server):
    """Boot until the rover works, and return how long after the network its device was started."""
    board.shell(f"sudo systemctl {'enable' if has_time_server else 'disable'} time-server")
    board.switch_off()
    board.switch_on()
    until_spraying(board)
    return moment_s(board, "flockmq") - moment_s(board, "network-online.target", "ActiveEnter")


def test_only_a_boot_after_one_with_a_time_server_waits_for_it(board):
    add_time_server(board)
    board.shell("sudo rm -f /var/lib/flockmq/had-time-server")  # this machine may have one
    assert reboot(board, has_time_server=False) < TIME_WAIT_S

    board.shell("sudo systemctl start time-server")
    board.until_printed("sudo ls /var/lib/flockmq", "had-time-server")
    assert reboot(board, has_time_server=True) < TIME_WAIT_S
    for unit in "flockmq", "flockmq-agent":
        assert moment_s(board, unit) > moment_s(board, "time-server")

    board.shell("sudo rm /run/synchronised; sudo systemctl restart flockmq flockmq-agent")
    assert moment_s(board, "flockmq") - moment_s(board, "flockmq", "InactiveEnter") < TIME_WAIT_S

    assert TIME_WAIT_S <= reboot(board, has_time_server=False) < 1.5 * TIME_WAIT_S
    assert "no time server has answered" in board.shell("sudo journalctl -b -u flockmq-time")
    assert reboot(board, has_time_server=False) < TIME_WAIT_S
