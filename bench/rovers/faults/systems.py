"""Says what runs on each machine of a swarm. All links between machines have mutual TLS.

| system | machines |
|---|---|
| `flockmq` | a device on each rover, with default settings and no model |
| `mosquitto` | one broker, on a machine behind the last rover |
| `bridged` | a broker on each rover, which bridges its rover's topics to every other: no hub, and no loop |
| `zenoh` | a peer in each agent, linked to all others |

Each Mosquitto saves every change to disk, and has no limit on its queues.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, NamedTuple

from bench.brokers.tls import tls_files, tls_listener
from bench.common.processes import program
from bench.rovers.agents import AMQTT_PORT, TLS_PORT
from bench.rovers.device import prepare_device
from bench.rovers.faults.agents import KEEPALIVE_S, RETRY_S
from bench.rovers.lab import address_of
from bench.rovers.workload import name_of
from bench.swarm.roles import SITE
from flockmq.cli.apps.demo.fleet.identities import identity_of, make_fleet

if TYPE_CHECKING:
    from collections.abc import Iterable

    from bench.common.processes import Processes
    from bench.rovers.row import Row

__all__ = ["Machine", "prepare_machines"]

_MOSQUITTO: Final = """\
listener {port} 127.0.0.1
allow_anonymous true
persistence true
persistence_location {folder}/
autosave_on_changes true
autosave_interval 1
max_queued_messages 0
set_tcp_nodelay true
"""
_BRIDGE: Final = f"""\
connection {{own}}-to-{{other}}
address {{address}}:{TLS_PORT}
topic {SITE}/{{own}}/# out 1
cleansession false
notifications false
keepalive_interval {KEEPALIVE_S}
restart_timeout {RETRY_S} {RETRY_S + 1}
bridge_cafile {{0}}
bridge_certfile {{1}}
bridge_keyfile {{2}}
bridge_insecure true
"""
"""With only one number in `restart_timeout`, Mosquitto 2.0.11 keeps its default back-off of up to 30 s.

`bridge_insecure` skips only the check of the host's name, as the other peers do: no certificate has an address.
"""


class Machine(NamedTuple):
    """What a machine starts when it boots."""

    broker: list[str] | None
    """The command of a broker, which listens on `AMQTT_PORT`."""
    agent: str | None
    """The class of its agent, which takes the `settings`."""
    settings: dict[str, Any]


def prepare_machines(row: Row, processes: Processes) -> list[Machine]:
    """Write the files of a row's machines, and return the machines, the rovers first."""
    rovers = range(row.size)
    make_fleet(processes.path, SITE, map(name_of, range(row.size + 1)))
    if row.system == "flockmq":
        return [Machine(prepare_device(processes, each), "FlockmqAgent", {}) for each in rovers]
    if row.system == "bridged":
        return [
            Machine(_prepare_mosquitto(processes, each, set(rovers) - {each}), "MosquittoAgent", {})
            for each in rovers
        ]
    identities = [{"identity": str(identity_of(processes.path, name_of(each)))} for each in rovers]
    if row.system == "zenoh":
        return [Machine(None, "ZenohAgent", each) for each in identities]
    central = {"host": address_of(row.size)}
    clients = [Machine(None, "MosquittoAgent", each | central) for each in identities]
    return [*clients, Machine(_prepare_mosquitto(processes, row.size, ()), None, {})]


def _prepare_mosquitto(processes: Processes, machine: int, bridged_to: Iterable[int]) -> list[str]:
    own = name_of(machine)
    folder, identity = processes.directory(own), identity_of(processes.path, own)
    bridges = (
        _BRIDGE.format(*tls_files(identity), own=own, other=name_of(each), address=address_of(each))
        for each in bridged_to
    )
    (config := folder / "mosquitto.conf").write_text(
        _MOSQUITTO.format(port=AMQTT_PORT, folder=folder)
        + tls_listener(identity, TLS_PORT, address_of(machine))
        + "".join(bridges)
    )
    return [str(program("mosquitto")), "-c", str(config)]
