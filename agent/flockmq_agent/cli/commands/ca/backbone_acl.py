"""The access rules of the broker where sites meet, made from the table of rights (`flockmq_broker/security/acl/rights.py`).

Mosquitto knows a client by the common name of its certificate: the site of a device, or the role of a member without a
site. So the names of roles must not count as sites there. nats-server knows it by the whole subject.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_broker.security.acl.permissions import classes_for
from flockmq_broker.security.acl.rights import RIGHTS, Client, Right
from flockmq_broker.security.identity.member import NO_SITES, Role

if TYPE_CHECKING:
    from collections.abc import Iterable

__all__ = ["mosquitto_rules", "nats_users"]

_EVERYTHING: Final = "flock/v1/#"
_MEMBERS: Final = {
    Role.OPERATOR: Client.OPERATOR,
    Role.DEVICE: Client.VIEWER,  # without a site it only reads
    Role.VIEWER: Client.VIEWER,
}
"""By common name: what members without a site may do there."""
NATS_USER: Final = (
    '  {{ user: "{subject}", allowed_connection_types: ["MQTT"], permissions: {{ publish: {publish}, '
    'subscribe: ["flock.v1", "flock.v1.>", "$MQTT.sub.>"] }} }}'
)
"""Clients need the last subject for subscriptions at QoS 1."""


def _of_site(site: str) -> list[str]:
    """Return the filters of what a site may publish: its summary, what others ask for, and what it asks others."""
    if Right.SITE not in RIGHTS[Client.DEVICE]:
        return []
    # Sites tell each other who was revoked; the fleet's authority has signed it.
    classes = (
        "summary",
        "part",
        "revocation/#",
        *(f"{name}/#" for name in classes_for(Right.OWN, Right.ALERTS)),
    )
    return [*(f"flock/v1/{site}/{name}" for name in classes), f"flock/v1/+/wanted-by/{site}/+"]


def mosquitto_rules(names: Iterable[str]) -> str:
    """Return the file with access rules. It is the same for all sites.

    Args:
        names: Of members whose certificates may have that as the common name, since there were no sites yet.
    """
    lines = ["# %u is the site of a device. Members without a site have their role as the name."]
    others = dict.fromkeys(sorted(set(names) - NO_SITES), Client.VIEWER)
    for role, client in (*_MEMBERS.items(), *others.items()):
        lines.append(f"user {role}")
        if Right.SITES in RIGHTS[client]:
            lines.append(f"topic readwrite {_EVERYTHING}")
        else:  # the patterns would take it for a site
            lines += [f"topic deny flock/v1/{role}/#", f"topic deny flock/v1/+/wanted-by/{role}/+"]
    lines.append(f"pattern read {_EVERYTHING}")
    lines += [f"pattern write {each}" for each in _of_site("%u")]
    return "\n".join(lines) + "\n"


def nats_users(fleet: str, sites: Iterable[str]) -> str:
    """Return a line for each kind of member without a site that may connect, and for each site."""
    users = [
        (f"CN={role},OU={role},O={fleet}", [_EVERYTHING] if Right.SITES in RIGHTS[client] else [])
        for role, client in _MEMBERS.items()
        if role is not Role.DEVICE
    ]
    users += [(f"CN={site},L={site},OU=device,O={fleet}", _of_site(site)) for site in sites]
    return "\n".join(
        NATS_USER.format(subject=subject, publish=_subjects(filters)) for subject, filters in users
    )


def _subjects(filters: Iterable[str]) -> str:
    """Return filters as nats-server writes them."""
    named = [each.replace("/", ".").replace("+", "*").replace("#", ">") for each in filters]
    return "[" + ", ".join(f'"{each}"' for each in named) + "]" if named else '{ deny: ">" }'
