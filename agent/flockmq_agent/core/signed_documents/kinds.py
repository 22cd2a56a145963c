"""The kinds of documents that operators sign, with all that differs between them: places and words."""

from __future__ import annotations

from typing import Final, NamedTuple

from flockmq_agent.contract.errors import AgentError, ModelUnusable, SettingUnusable
from flockmq_agent.contract.local_topics import SETTINGS_TOPIC, VERSIONS_TOPIC
from flockmq_broker.topics.contract import classify

__all__ = ["MODEL", "SETTING", "Kind", "in_words", "key_of", "kind_of"]


class Kind(NamedTuple):
    """One kind. Its texts may have `{about}`, `{version}`, `{counter}`, `{site}` and `{by}` of a document."""

    name: str
    """As in its topics and its command."""
    noun: str
    """What people call one document."""
    file: str
    """Where a device remembers them, in its state folder."""
    report_topic: str
    """Where a device shows what it remembers."""
    error: type[AgentError]
    is_current: str
    """Tells an operator which one counts now."""
    has_won: str
    """Tells an operator that another one was faster."""
    has_lost: str
    """Tells everybody of one that does not count."""
    is_revoked: str
    """Tells everybody what has become of one whose operator is revoked."""
    command: str
    """Replaces one."""


MODEL: Final = Kind(
    "model",
    "version",
    "manifests.json",
    VERSIONS_TOPIC,
    ModelUnusable,
    "version {version} has {counter} at site {site}",
    "version {version} of {about}, signed by {by}, was published at the same time, and site {site} runs that one; to "
    "replace it, publish yours again",
    "{by} published version {version} of {about} at the same time as another one, which counts",
    "version {version} of {about} is from {by}, who is revoked; devices that run it go on",
    "flockmq model publish",
)
SETTING: Final = Kind(
    "setting",
    "setting",
    "settings.json",
    SETTINGS_TOPIC,
    SettingUnusable,
    "it is {version}, with {counter}",
    "{by} has set {about} to {version} at the same time, which counts; set it again to replace that",
    "{by} set {about} to {version} at the same time as another value, which counts",
    "{about} is no longer {version}, since {by} is revoked",
    "flockmq setting set",
)


def kind_of(topic: str) -> Kind:
    """Return the kind of the document on a topic."""
    return MODEL if classify(topic).name == "model" else SETTING


def key_of(topic: str) -> str:
    """Return what tells a document from others of its kind and site: `speed`, or `till-1/speed` for one device."""
    return "/".join(topic.split("/")[4:])


def in_words(key: str) -> str:
    """Return such a key for people: `speed`, or `speed for till-1`."""
    device, _, name = key.rpartition("/")
    return f"{name} for {device}" if device else name
