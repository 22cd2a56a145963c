"""The two kinds of signed document, model manifests and settings, with their files, topics and messages."""

from __future__ import annotations

from typing import Final, NamedTuple

from flockmq_agent.contract.errors import AgentError, ModelUnusable, SettingError
from flockmq_agent.contract.local_topics import SETTINGS_TOPIC, VERSIONS_TOPIC
from flockmq_broker.api.topics import classify


class DocumentKind(NamedTuple):
    """The properties of one kind of signed document.

    The message templates may use the fields `{about}`, `{version}`, `{counter}`, `{site}` and `{by}`.
    """

    name: str
    """The kind's name in topics and in the command line."""
    noun: str
    """The word for one such document in messages."""
    file: str
    """Name of the history file in a device's state folder."""
    report_topic: str
    """The topic on which a device reports its history."""
    error: type[AgentError]
    is_current: str
    """Message template that tells an operator which document is current."""
    has_won: str
    """Message template that tells an operator that a concurrent document has won."""
    has_lost: str
    """Event template for a document that lost a conflict."""
    is_overridden: str
    """Problem template for such a document, with the further fields `{winner}` and `{winner_by}`."""
    is_revoked: str
    """Problem template for a document whose operator is revoked."""
    command: str
    """The command that publishes a replacement."""


MODEL: Final = DocumentKind(
    "model",
    "version",
    "manifests.json",
    VERSIONS_TOPIC,
    ModelUnusable,
    "version {version} has counter {counter} at site {site}",
    "version {version} of {about} was published at the same time by {by}, and site {site} runs that version; to "
    "replace it, publish yours again",
    "{by} published version {version} of {about} at the same time as another version, which wins",
    "version {version} of {about} from {by} lost a conflict with version {winner} from {winner_by}",
    "version {version} of {about} is from {by}, who is revoked; devices that have it keep running it",
    "flockmq model publish",
)
SETTING: Final = DocumentKind(
    "setting",
    "setting",
    "settings.json",
    SETTINGS_TOPIC,
    SettingError,
    "the setting is {version}, with counter {counter}",
    "{by} has set {about} to {version} at the same time, and that value wins; set it again to replace that",
    "{by} set {about} to {version} at the same time as another value, which wins",
    "{about} = {version} from {by} lost a conflict with {winner} from {winner_by}",
    "{about} is no longer {version}, since {by} is revoked",
    "flockmq setting set",
)


def kind_of(topic: str) -> DocumentKind:
    """Return the kind of the document on a topic."""
    return MODEL if classify(topic).name == "model" else SETTING


def key_of(topic: str) -> str:
    """Return a document's key within its kind and site: `speed`, or `till-1/speed` for a single device."""
    return "/".join(topic.split("/")[4:])


def format_key(key: str) -> str:
    """Format a document's key for messages: `speed`, or `speed for till-1`."""
    device, _, name = key.rpartition("/")
    return f"{name} for {device}" if device else name
