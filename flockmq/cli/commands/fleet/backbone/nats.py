"""Configuration files for a backbone that is a nats-server or a cluster of them.

nats-server uses the subject of a certificate as the user name, and all devices of a site have the same subject. It has
no patterns for users, so each site needs a line in `sites.conf`. Cluster nodes authenticate each other with a password,
since their TLS accepts the certificate of any member of the fleet.
"""

from __future__ import annotations

import re
import secrets
from typing import TYPE_CHECKING, Final

from flockmq.cli.commands.fleet.backbone.backbone_acl import nats_users

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence
    from pathlib import Path

NODES_MIN: Final = 3
"""Minimum cluster size. A cluster of two nodes would stop when either node fails."""
SITES_FILE: Final = "sites.conf"
CLUSTER_FILE: Final = "cluster.conf"
ROUTE_PORT: Final = 6222
NODE: Final = """\
# Where the sites of fleet {fleet} meet. Made by `flockmq fleet backbone --nats`; run it again to renew the certificate.
server_name: "node-{number}"
listen: "127.0.0.1:4222"
jetstream {{ store_dir: "{folder}/jetstream-{number}" }}
mqtt {{
  listen: "0.0.0.0:8883"
  stream_replicas: {replicas}
  tls {{
    cert_file: "{folder}/broker.pem"
    key_file: "{folder}/broker.key"
    ca_file: "{folder}/ca.pem"
    verify_and_map: true
  }}
}}
include "{sites}"
"""
CLUSTER: Final = """\
cluster {{
  name: "backbone"
  listen: "0.0.0.0:{port}"
  authorization {{ user: "node", password: "{password}" }}
  routes: [{routes}]
  tls {{
    cert_file: "{folder}/broker.pem"
    key_file: "{folder}/broker.key"
    ca_file: "{folder}/ca.pem"
  }}
}}
"""
SITES: Final = """\
# Who may do what. Each site has a line. After the first device of a new site was certified, make this file again, copy
# it to all nodes, and run `nats-server --signal reload` there.
authorization {{ users: [
{users}
] }}
"""


def nats_files(
    fleet: str, hosts: Sequence[str], sites: Iterable[str], out: Path, folder: str
) -> dict[str, bytes]:
    """Return the configuration of each node and the shared files, by file name.

    Args:
        fleet: Name of the fleet.
        hosts: Host of each node.
        sites: All sites of the fleet.
        out: Output folder. If it has files of an earlier run, the cluster's password is reused.
        folder: Path of the files on the nodes.
    """
    is_cluster = len(hosts) > 1
    files = {SITES_FILE: SITES.format(users=nats_users(fleet, sites))}
    for number in range(1, len(hosts) + 1):
        node = NODE.format(
            fleet=fleet,
            number=number,
            folder=folder,
            replicas=min(len(hosts), NODES_MIN),
            sites=SITES_FILE,
        )
        files[f"node-{number}.conf"] = node + f'include "{CLUSTER_FILE}"\n' * is_cluster
    if is_cluster:
        cluster_file = out / CLUSTER_FILE
        match = (
            re.search(r'password: "(\w+)"', cluster_file.read_text())
            if cluster_file.exists()
            else None
        )
        password = match[1] if match is not None else secrets.token_hex(16)
        routes = ", ".join(f'"nats://node:{password}@{_bracketed(h)}:{ROUTE_PORT}"' for h in hosts)
        files[CLUSTER_FILE] = CLUSTER.format(
            port=ROUTE_PORT, password=password, routes=routes, folder=folder
        )
    return {name: text.encode() for name, text in files.items()}


def _bracketed(host: str) -> str:
    return f"[{host}]" if ":" in host else host
