"""Phrases that describe the state of a model version in a sentence."""

from typing import Final

_PHRASES: Final = {
    "failed": "has failed",
    "refused": "was refused",
    "rolled-back": "was rolled back",
}


def state_phrase(state: str) -> str:
    """Return the words that follow "version 3" for a version in this state."""
    return _PHRASES.get(state, f"is {state}")
