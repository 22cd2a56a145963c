"""Matches texts against the words in a search field."""

from collections.abc import Callable

from flockmq_agent.contract.typed_names import normal_text


def word_matcher(search: str) -> Callable[[str], bool]:
    """Return a predicate for the texts that contain all words, in any case and with any spelling of their accents."""
    words = normal_text(search).lower().split()

    def has_all(text: str) -> bool:
        lower = normal_text(text).lower()
        return all(word in lower for word in words)

    return has_all
