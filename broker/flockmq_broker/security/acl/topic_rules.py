"""Per-user topic rights, in the syntax of Mosquitto's ACL file and with the same results.

    topic read public/#           before any `user` line: for clients without a name
    user anna
    topic readwrite home/#        the access is read, write, readwrite (the default) or deny
    topic deny home/alarm/#
    pattern write boards/%c/#     for every client; %c is its client id, and %u its user name

A client's `topic` lines decide first, and the patterns only if none of those lines allows or denies the access. Within
each of the two groups `deny` wins. What no line allows is forbidden. Rules only restrict what a role may do
(`rights.py`). A line that denies the topic of an observer's scans also denies writing its other spellings, and one
that denies the release of this device also denies that of named robots. A line that denies a reading such as `Temp_1`
also denies its copy under the derived id.

Source: the manual page mosquitto.conf(5), `acl_file`.
"""

from __future__ import annotations

import re
from enum import Flag
from typing import Final, NamedTuple

from flockmq_broker.base.errors import UsersUnusable
from flockmq_broker.mqtt.topic_filters import covers, is_well_formed, levels_overlap
from flockmq_broker.topics.device_topics import (
    RELEASE_TOPIC,
    SCAN_TOPIC,
    is_operation,
    observer_of,
    robot_to_release,
)
from flockmq_broker.topics.slugs import derived_id
from flockmq_broker.topics.topic_names import is_id


class Access(Flag):
    """The access that a rule allows, named as in the ACL file."""

    DENY = 0
    READ = 1
    WRITE = 2
    READWRITE = READ | WRITE


_ACCESS_BY_WORD: Final = {name.lower(): access for name, access in Access.__members__.items()}
_PLACEHOLDER: Final = re.compile("%[cu]")
_READINGS: Final = ("flock", "v1", "+", "sensor", "+", "+")


class _Rule(NamedTuple):
    access: Access
    levels: tuple[str, ...]

    def with_copy(self) -> list[_Rule]:
        """Return this rule, and if it denies a reading whose name is no id, one that denies the reading's copy."""
        at = len(_READINGS) - 1
        if self.access is not Access.DENY or len(self.levels) <= at:
            return [self]
        name = self.levels[at]
        if name in {"+", "#"} or is_id(name) or not levels_overlap(self.levels, _READINGS):
            return [self]
        return [self, _Rule(Access.DENY, (*self.levels[:at], derived_id(*_composed_levels(name))))]

    def denies_observer(self, observer: str) -> bool:
        """Return whether this rule denies the topic of an observer, in its plain spelling or in the rule's own."""
        if self.access is not Access.DENY:
            return False
        named = self.levels[:-1] if self.levels[-1] == "#" else self.levels
        is_named = "+" not in named and observer_of("/".join(named)) == observer
        return is_named or levels_overlap(self.levels, f"{SCAN_TOPIC}{observer}".split("/"))

    def denies_operation(self, topic: str) -> bool:
        """Return whether this rule denies an operation, whose names are the same in each form of Unicode."""
        return self.access is Access.DENY and levels_overlap(
            _composed_levels("/".join(self.levels)), _composed_levels(topic)
        )

    def denies_release(self) -> bool:
        """Return whether this rule denies the topic that releases this device."""
        return self.access is Access.DENY and levels_overlap(self.levels, RELEASE_TOPIC.split("/"))


def _composed_levels(topic: str) -> list[str]:
    import unicodedata  # noqa: PLC0415 - its tables take 0.1 MB, and most topics need none

    return unicodedata.normalize("NFC", topic).split("/")


_LINK_RULE: Final = _Rule(Access.READWRITE, ("mesh", "v1", "#"))


class TopicRules(NamedTuple):
    """The rules for one client. The first rule that allows or denies an access decides."""

    rules: tuple[_Rule, ...]

    def allow(self, access: Access, topic: str) -> bool:
        """Return whether the client may read or write a topic."""
        levels = topic.split("/")
        is_reserved = topic.startswith("$")  # no wildcard matches such a first level (4.7.2-1)
        observer = observer_of(topic) if access is Access.WRITE else ""
        names_robot = access is Access.WRITE and bool(robot_to_release(topic))
        has_forms = access is Access.WRITE and not topic.isascii() and is_operation(topic)
        for rule in self.rules:
            if has_forms and rule.denies_operation(topic):
                return False
            if names_robot and rule.denies_release():
                return False
            if observer and rule.denies_observer(observer):
                return False
            decides = rule.access is Access.DENY or rule.access & access
            if not decides or (is_reserved and rule.levels[0] != levels[0]):
                continue
            if levels_overlap(rule.levels, levels):
                return rule.access is not Access.DENY
        return False

    def may_read_some(self, topic_filter: str) -> bool:
        """Return False if the client may certainly read no topic that matches a filter."""
        levels = topic_filter.split("/")
        for rule in self.rules:
            if rule.access is Access.DENY and covers("/".join(rule.levels), topic_filter):
                return False
            if rule.access & Access.READ and levels_overlap(rule.levels, levels):
                return True
        return False

    @property
    def allow_everything(self) -> bool:
        """Whether the client may read and write `#` without an exception."""
        granted = Access.DENY
        for rule in self.rules:
            if rule.access is Access.DENY and not rule.levels[0].startswith("$"):
                return False
            if rule.levels == ("#",):
                granted |= rule.access
            if granted is Access.READWRITE:
                return True
        return False

    @property
    def allow_links(self) -> bool:
        """Whether the client may be a link, which carries all topics. A wildcard with exceptions does not suffice."""
        return self.allow_everything or _LINK_RULE in self.rules


class Acl:
    """The rules of all clients.

    Args:
        text: The lines of an ACL file.
        where: Names the file, for messages.
        first_line: The number of the text's first line in that file.

    Raises:
        UsersUnusable: A line is not valid.
    """

    def __init__(self, text: str, where: str, first_line: int = 1) -> None:
        self.text = text
        self._topics: dict[str | None, list[_Rule]] = {}
        self._patterns: list[_Rule] = []
        user: str | None = None
        for number, line in enumerate(text.split("\n"), first_line):
            keyword, rest = _first_word(line)
            try:
                if keyword == "user" and rest:
                    user = rest
                elif keyword == "topic":
                    self._topics.setdefault(user, []).append(_read_rule(rest))
                elif keyword == "pattern":
                    self._patterns.append(_read_rule(rest))
                elif keyword and not keyword.startswith("#"):
                    # The line is not quoted, since it may be a user's hash in the wrong place.
                    raise ValueError("is not `user NAME`, `topic ...` or `pattern ...`")  # noqa: TRY301 - the handler adds the file and line to every error
            except ValueError as error:
                raise UsersUnusable(f"line {number} of {where} {error}") from None
        for rules in (*self._topics.values(), self._patterns):
            rules.sort(key=lambda rule: rule.access is not Access.DENY)

    @property
    def users(self) -> list[str | None]:
        """The users that have `topic` lines. None stands for clients without a name."""
        return list(self._topics)

    def rules_for(self, user: str | None, client_id: str) -> TopicRules:
        """Return the rules for a client, whose user is None if it has no name."""
        rules = list(self._topics.get(user, ()))
        # With a wildcard in its id, a client would get the topics of others.
        if not {"+", "#"} & set(f"{user}{client_id}"):
            values = {"%c": client_id, "%u": user or ""}
            for access, levels in self._patterns:
                pattern = "/".join(levels)
                if user is not None or "%u" not in pattern:
                    topic_filter = _PLACEHOLDER.sub(lambda match: values[match[0]], pattern)
                    rules.append(_Rule(access, tuple(topic_filter.split("/"))))
        return TopicRules(tuple(variant for rule in rules for variant in rule.with_copy()))


def _first_word(text: str) -> tuple[str, str]:
    """Split a text into its first word and the rest, which may contain spaces."""
    word, rest, *_ = *text.strip().split(maxsplit=1), "", ""
    return word, rest


def _read_rule(text: str) -> _Rule:
    """Read what follows `topic` or `pattern`, or raise ValueError with the end of a sentence about the line."""
    word, topic_filter = _first_word(text)
    if not topic_filter:
        word, topic_filter = "readwrite", word
    if word not in _ACCESS_BY_WORD:
        raise ValueError(f"has the access {word!r}; use read, write, readwrite or deny")
    if not is_well_formed(topic_filter):
        raise ValueError(f"has {topic_filter!r}, which is not a topic filter")
    return _Rule(_ACCESS_BY_WORD[word], tuple(topic_filter.split("/")))
