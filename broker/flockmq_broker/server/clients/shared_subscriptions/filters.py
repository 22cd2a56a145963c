"""Parses the topic filter of a shared subscription, `$share/{name}/{filter}`."""

from typing import Final

PREFIX: Final = "$share/"


def split_shared(topic_filter: str) -> tuple[str, str] | None:
    """Return share name and filter of a shared subscription; None if it is not a valid one."""
    _, share_name, inner = (*topic_filter.split("/", 2), "", "")[:3]
    if not share_name or not inner or "+" in share_name or "#" in share_name:
        return None
    return share_name, inner


def matched_filter(topic_filter: str) -> str:
    """Return the filter that topics must match: a shared subscription's without its prefix, "" if that is invalid."""
    if not topic_filter.startswith(PREFIX):
        return topic_filter
    return (split_shared(topic_filter) or ("", ""))[1]
