"""Access rules (ACLs) for the backbone, generated from the table of rights (`flockmq_broker/security/acl/rights.py`).

Mosquitto identifies a client by the common name of its certificate: the site of a device, or the role of a member
without a site. The rules must therefore not treat a role's name as a site. nats-server identifies a client by the whole
subject.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_broker.api.security import (
    RESERVED_SITE_NAMES,
    RIGHTS,
    ClientKind,
    Right,
    Role,
    classes_for,
)

if TYPE_CHECKING:
    from collections.abc import Iterable

_EVERYTHING: Final = "flock/v1/#"
_MEMBERS: Final = {
    Role.OPERATOR: ClientKind.OPERATOR,
    Role.DEVICE: ClientKind.VIEWER,  # a device without a site may only read
    Role.VIEWER: ClientKind.VIEWER,
}
"""The rights of members without a site, by common name."""
NATS_USER: Final = (
    '  {{ user: "{subject}", allowed_connection_types: ["MQTT"], permissions: {{ publish: {publish}, '
    'subscribe: ["flock.v1", "flock.v1.>", "$MQTT.sub.>"] }} }}'
)
"""Template of a nats-server user. Clients need the subject `$MQTT.sub.>` to subscribe at QoS 1."""


def _of_site(site: str) -> list[str]:
    """Return the filters a site may publish to: its summary, its exported topics, and its subscription requests."""
    if Right.SITE not in RIGHTS[ClientKind.DEVICE]:
        return []
    # Sites may forward revocation lists to each other, since the fleet's authority has signed them.
    classes = (
        "summary",
        "part",
        "revocation/#",
        *(f"{name}/#" for name in classes_for(Right.OWN, Right.ALERTS)),
    )
    return [*(f"flock/v1/{site}/{name}" for name in classes), f"flock/v1/+/wanted-by/{site}/+"]


def mosquitto_rules(names: Iterable[str]) -> str:
    """Return the content of Mosquitto's ACL file, which does not depend on the list of sites.

    Args:
        names: Members whose certificates may have their name as the common name, because they predate sites.
    """
    lines = ["# %u is the site of a device. Members without a site have their role as the name."]
    others = dict.fromkeys(sorted(set(names) - RESERVED_SITE_NAMES), ClientKind.VIEWER)
    for role, client in (*_MEMBERS.items(), *others.items()):
        lines.append(f"user {role}")
        if Right.SITES in RIGHTS[client]:
            lines.append(f"topic readwrite {_EVERYTHING}")
        else:  # otherwise the patterns below would treat this name as a site
            lines += [f"topic deny flock/v1/{role}/#", f"topic deny flock/v1/+/wanted-by/{role}/+"]
    lines.append(f"pattern read {_EVERYTHING}")
    lines += [f"pattern write {pattern}" for pattern in _of_site("%u")]
    return "\n".join(lines) + "\n"


def nats_users(fleet: str, sites: Iterable[str]) -> str:
    """Return the nats-server user entries: one for each site, and one for each role that connects without a site."""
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
    """Convert MQTT topic filters to a list of NATS subjects."""
    named = [
        topic_filter.replace("/", ".").replace("+", "*").replace("#", ">")
        for topic_filter in filters
    ]
    return "[" + ", ".join(f'"{subject}"' for subject in named) + "]" if named else '{ deny: ">" }'
