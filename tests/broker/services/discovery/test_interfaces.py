"""A machine with several networks gives each one only its own address."""

import shlex
import subprocess
import sys

import pytest

from tests.support.networks import two_machines
from tests.support.waiting import DEADLINE_S

CONFIG = (
    'device = "pi"\n[broker]\nhost = "0.0.0.0"\nplain_listen = true\n[discovery]\nmdns = true\n'
)
ASK = """
import socket
from zeroconf import DNSAddress, DNSIncoming, DNSOutgoing, DNSQuestion

GROUP, HERE = "224.0.0.251", socket.inet_aton("10.0.0.2")

def ask(name, kind, port):
    question = DNSOutgoing(0)
    question.add_question(DNSQuestion(name, kind, 1))
    with socket.socket(type=socket.SOCK_DGRAM) as board:
        board.bind(("", port))
        board.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, HERE)
        board.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, socket.inet_aton(GROUP) + HERE)
        board.settimeout(1.1)
        while True:
            try:
                records = DNSIncoming(board.recv(9000)).answers()
            except TimeoutError:
                board.sendto(question.packets()[0], (GROUP, 5353))
                continue
            if any(record.name == name for record in records):
                return sorted({socket.inet_ntoa(r.address) for r in records if isinstance(r, DNSAddress)})

for port in (0, 5353):  # once as lwIP asks, and once by multicast
    print(*ask("mqtt.local.", 1, port), *ask("_mqtt._tcp.local.", 12, port))
"""


@pytest.mark.slow
def test_boards_get_the_address_of_their_own_network(tmp_path):
    with two_machines(tmp_path) as (pi, board):
        pi.shell("ip link add docker0 type veth peer name container; ip link set container up")
        pi.shell("ip addr add 172.17.0.1/16 dev docker0; ip link set docker0 up")
        (pi.folder / "device.toml").write_text(CONFIG)
        with subprocess.Popen(
            pi.command("exec flockmq run"), stderr=subprocess.DEVNULL, **pi.options
        ) as device:
            try:
                answers = board.shell(shlex.join(["exec", sys.executable, "-c", ASK]))
            finally:
                device.terminate()
                device.wait(DEADLINE_S)
    assert answers.split() == ["10.0.0.1"] * 4
