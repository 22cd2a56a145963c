"""The syntax of topics: MQTT's rules for names and filters, and functions that build the contract's topics.

Raises `TopicError` with a short reason for an invalid name, filter or id. Text is as Python decodes it from UTF-8.
`contract.py` describes what the topics mean. Source: MQTT 3.1.1, section 4.7, and section 1.5.3 for the characters.
"""

import re
from collections.abc import Callable
from typing import Annotated, Final, TypeAlias

import msgspec

_TOPIC_BYTES_MAX: Final = 65_535
"""The maximum of MQTT's two-byte length field."""

_FORBIDDEN: Final = re.compile(
    "[\0-\x1f\x7f-\x9f\ud800-\udfff\ufdd0-\ufdef"
    + "".join(chr(plane << 16 | low) for plane in range(17) for low in (0xFFFE, 0xFFFF))
    + "]"
)
"""Control characters, surrogates and Unicode's non-characters. MQTT 3.1.1 (1.5.3) allows a receiver to disconnect on
them. libmosquitto and Paho for Java do so, again on each redelivery."""

_ID: Final = re.compile(r"[a-z0-9-]{1,32}")
Id: TypeAlias = Annotated[str, msgspec.Meta(pattern=rf"^{_ID.pattern}\Z")]
"""An id in a payload. It has the same syntax as an id in a topic."""


class TopicError(ValueError):
    """An invalid topic name, topic filter or id in a topic, with the reason."""


def check_topic_name(topic: str, *, deletes: bool = False) -> None:
    """Raise `TopicError` unless messages may be published on `topic`.

    Deleting a retained value (`deletes`) is allowed on a topic with a control character, since older devices accepted
    such topics.
    """
    _check_characters(topic, "topic name")
    if not deletes:
        _check_no_control_characters(topic, "topic name")
    if "+" in topic or "#" in topic:
        raise TopicError("topic name has a wildcard; publish to a name without + and #")


def is_publishable(topic: str) -> bool:
    """Return whether `check_topic_name` accepts a topic."""
    try:
        check_topic_name(topic)
    except TopicError:
        return False
    return True


def check_topic_filter(topic_filter: str) -> None:
    """Raise `TopicError` unless clients may subscribe to `topic_filter`."""
    _check_characters(topic_filter, "topic filter")
    _check_no_control_characters(topic_filter, "topic filter")
    levels = topic_filter.split("/")
    for level in levels:
        if len(level) > 1 and ("+" in level or "#" in level):
            raise TopicError("topic filter has a wildcard inside a level; use it as a whole level")
    if "#" in levels[:-1]:
        raise TopicError("topic filter has # before its end; # must be the last level")


def asks_for_past(topic_filter: str) -> bool:
    """Return whether a filter is meant as a `$past/` filter, even if it is malformed."""
    return topic_filter.partition("/")[0].lower() == "$past"


def forbidden_character(text: str) -> str:
    """Return the first character that makes many MQTT clients disconnect, as `U+0009`; empty if there is none."""
    match = _FORBIDDEN.search(text)
    return f"U+{ord(match[0]):04X}" if match else ""


def filter_prefix(topic_filter: str) -> str:
    """Return a prefix of all topics that match a well-formed filter; empty if it begins with a wildcard."""
    return (
        topic_filter.removesuffix("#").partition("+")[0].removesuffix("/")
    )  # "a/#" matches "a", too


def topic_matcher(topic_filter: str) -> Callable[[str], object]:
    """Return a function that tests whether topics match a well-formed filter.

    A wildcard does not match the first level of a `$` topic (MQTT-4.7.2-1), and "a/#" also matches "a" (MQTT-4.7.1-2).
    The result is true or false in a condition, not always a bool. Not a regular expression: compiling one for a filter
    of 64 levels takes half a millisecond.
    """
    filter_levels = topic_filter.split("/")
    open_ended = filter_levels[-1] == "#"
    wild = next(
        (at for at, level in enumerate(filter_levels) if level in {"+", "#"}), len(filter_levels)
    )
    prefix = "".join(f"{level}/" for level in filter_levels[:wild])
    parent = prefix[:-1] if open_ended and wild == len(filter_levels) - 1 else None
    slashes = len(filter_levels) - 1 - open_ended
    rest = [
        (at, level)
        for at, level in enumerate(filter_levels)
        if at > wild and level not in {"+", "#"}
    ]
    if wild == len(filter_levels):
        return topic_filter.__eq__

    def matches(topic: str) -> bool:
        if not topic.startswith(prefix):
            return topic == parent
        more = topic.count("/") - slashes
        if more and not (open_ended and more > 0):
            return False
        if not wild and topic[:1] == "$":
            return False
        if rest:
            levels = topic.split("/")
            return all(levels[at] == level for at, level in rest)
        return True

    return matches


def is_id(text: str) -> bool:
    """Return whether `text` is a valid id: 1 to 32 characters of a-z, 0-9 and -."""
    return _ID.fullmatch(text) is not None


def is_of_other_site(topic: str, site: str) -> bool:
    """Return whether a topic or filter names a site other than `site`."""
    if not topic.startswith("flock/v1/") or topic.startswith(f"flock/v1/{site}/"):
        return False
    named, _, rest = topic[9:].partition("/")
    return bool(rest) and is_id(named)


def heartbeat_topic(*, site: str, device: str) -> str:
    """Topic of a device's heartbeats."""
    return _join(f"flock/v1/{_id(site)}/heartbeat", device)


def status_topic(*, site: str, device: str) -> str:
    """Topic of a device's status: up, down or lost."""
    return _join(f"flock/v1/{_id(site)}/status", device)


def obstacle_topic(*, site: str, device: str, obstacle: str) -> str:
    """Topic on which a device reports an obstacle, under an id of its own choice."""
    return _join(f"flock/v1/{_id(site)}/obstacle", device, obstacle)


def count_topic(*, site: str, device: str, name: str) -> str:
    """Topic of a device's replica of a counter."""
    return _join(f"flock/v1/{_id(site)}/count", device, name)


def hourly_topic(*, site: str, device: str, name: str) -> str:
    """Topic on which a device publishes what it has counted in an hour, with noise."""
    return _join(f"flock/v1/{_id(site)}/hourly", device, name)


def model_topic(*, site: str, name: str) -> str:
    """Topic of the manifest of a model's current version."""
    return _join(f"flock/v1/{_id(site)}/model", name)


def model_status_topic(*, site: str, device: str, name: str) -> str:
    """Topic on which a device reports which version of a model it runs."""
    return _join(f"flock/v1/{_id(site)}/model-status", device, name)


def setting_topic(*, site: str, name: str, device: str = "") -> str:
    """Topic of a setting that all devices of a site read, or only one."""
    if device:
        return _join(f"flock/v1/{_id(site)}/device-setting", device, name)
    return _join(f"flock/v1/{_id(site)}/setting", name)


def superseded_topic(*, site: str, kind: str, name: str) -> str:
    """Topic of superseded manifests, which lost a conflict with another operator's. `kind` is model or setting."""
    return _join(f"flock/v1/{_id(site)}/outdone", kind, name)


def superseded_count_topic(*, site: str, device: str, name: str, contribution: str) -> str:
    """Topic of a superseded contribution to a counter, which has counts that its device's newest message lacks."""
    return _join(f"flock/v1/{_id(site)}/outdone-count", device, name, contribution)


def unconfirmed_topic(*, site: str, digest: str, name: str) -> str:
    """Topic of a revoked operator's saved work, or of the setting that replaces it."""
    return _join(f"flock/v1/{_id(site)}/unconfirmed-setting", digest, name)


def retired_topic(*, site: str, device: str) -> str:
    """Topic of a revoked device's certificate."""
    return _join(f"flock/v1/{_id(site)}/retired-certificate", device)


def resources_topic(*, site: str, device: str) -> str:
    """Topic of a device's resource usage."""
    return _join(f"flock/v1/{_id(site)}/resources", device)


def sensor_topic(*, site: str, device: str, name: str) -> str:
    """Topic of the readings of a device's sensor."""
    return _join(f"flock/v1/{_id(site)}/sensor", device, name)


def tracks_topic(*, site: str, device: str, sensor: str) -> str:
    """Topic of the track reports of one of a device's observers."""
    return _join(f"flock/v1/{_id(site)}/tracks", device, sensor)


def landmark_topic(*, site: str, object_id: str) -> str:
    """Topic of a remembered object."""
    return _join(f"flock/v1/{_id(site)}/landmark", object_id)


def floor_topic(*, site: str, device: str, name: str) -> str:
    """Topic of the zones and the place that a device defines in one frame."""
    return _join(f"flock/v1/{_id(site)}/floor", device, name)


def picture_topic(*, site: str, device: str, sensor: str) -> str:
    """Topic of the newest images of a device's camera."""
    return _join(f"flock/v1/{_id(site)}/picture", device, sensor)


def inference_topic(*, site: str, device: str, name: str) -> str:
    """Topic of the results of a device's model."""
    return _join(f"flock/v1/{_id(site)}/inference", device, name)


def link_topic(*, site: str, device: str, neighbour: str) -> str:
    """Topic of the statistics of a device's link to a neighbour."""
    return _join(f"flock/v1/{_id(site)}/link", device, neighbour)


def alert_topic(*, site: str, rule: str, device: str, name: str) -> str:
    """Topic of a rule's alert about one value of a device."""
    return _join(f"flock/v1/{_id(site)}/alert", rule, device, name)


def lesson_topic(*, site: str, device: str, name: str) -> str:
    """Topic on which a device shares what people have taught it about a model's labels."""
    return _join(f"flock/v1/{_id(site)}/lesson", device, name)


def bridge_topic(*, site: str, device: str, name: str) -> str:
    """Topic on which a device announces that it is active, or on standby, at a foreign broker."""
    return _join(f"flock/v1/{_id(site)}/bridge", device, name)


def commands_topic(*, site: str, device: str) -> str:
    """Topic of a device's reservation of the topics of its exclusive commands."""
    return _join(f"flock/v1/{_id(site)}/commands", device)


def wanted_topic(*, site: str, device: str) -> str:
    """Topic of a device's subscription interests: what its clients subscribe to at remote sites."""
    return _join(f"flock/v1/{_id(site)}/wanted", device)


def certificate_topic(*, site: str, device: str) -> str:
    """Topic on which the fleet's authority publishes a device's renewed certificate."""
    return _join(f"flock/v1/{_id(site)}/certificate", device)


def fleet_key_topic(*, site: str, fleet: str) -> str:
    """Topic of the newest notice about a fleet's shared key."""
    return _join(f"flock/v1/{_id(site)}/fleet-key", fleet)


def revocation_topic(*, site: str, fleet: str) -> str:
    """Topic of the list of a fleet's revoked certificates."""
    return _join(f"flock/v1/{_id(site)}/revocation", fleet)


def call_topic(*, site: str, to: str, service: str, sender: str, call: str) -> str:
    """Topic on which `sender` calls a service of device `to`."""
    return _join(f"flock/v1/{_id(site)}/call", to, service, sender, call)


def reply_topic(*, site: str, to: str, sender: str, call: str) -> str:
    """Topic on which `sender` answers a call of device `to`."""
    return _join(f"flock/v1/{_id(site)}/reply", to, sender, call)


def chunk_topic(*, site: str, to: str, sender: str, transfer: str) -> str:
    """Topic on which `sender` sends device `to` a piece of a transfer."""
    return _join(f"flock/v1/{_id(site)}/chunk", to, sender, transfer)


def frame_topic(*, to: str, sender: str) -> str:
    """Topic on which `sender` writes its link frames for `to`."""
    return _join("mesh/v1", to, sender)


def announcement_topic(*, device: str) -> str:
    """Topic on which a device announces itself at a hub."""
    return _join("mesh/v1", device)


def _check_characters(text: str, what: str) -> None:
    if not text:
        raise TopicError(f"{what} is empty; give at least one character")
    if "\0" in text:
        raise TopicError(f"{what} has a NUL character; remove that character")
    try:
        size_bytes = len(text.encode())
    except UnicodeEncodeError:
        raise TopicError(f"{what} is not UTF-8; send it as UTF-8") from None
    if size_bytes > _TOPIC_BYTES_MAX:
        raise TopicError(f"{what} has {size_bytes} bytes; the limit is {_TOPIC_BYTES_MAX}")


def _check_no_control_characters(text: str, what: str) -> None:
    if character := forbidden_character(text):
        raise TopicError(f"{what} has the control character {character}; remove that character")


def _id(text: str) -> str:
    if _ID.fullmatch(text):
        return text
    raise TopicError(
        f"{text!r} is not a valid id in a topic; use 1 to 32 characters of a-z, 0-9 and -"
    )


def _join(prefix: str, *ids: str) -> str:
    return "/".join((prefix, *map(_id, ids)))
