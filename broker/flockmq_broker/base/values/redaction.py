"""Redacts secrets of device.toml from the error messages of users' own code.

Errors of sensors, features and plugins often contain a URL that they were given, and with it a password or token.
Anything in their options that looks like a secret is redacted wherever such an error is shown: in the status, the log,
and the web page.
"""

from __future__ import annotations

import re
import traceback
from collections.abc import Mapping
from typing import Final
from urllib.parse import parse_qsl, unquote

HIDDEN: Final = "***"
_REASON_CHARACTERS_MAX: Final = 200
"""Maximum length of an error text that is shown."""
CHARACTERS_MIN: Final = 4
"""Minimum length of a secret. Shorter strings occur inside many words."""
SECRETS_MAX: Final = 1_024
"""Maximum number of secrets per process. The value is an estimate."""
_NAME: Final = re.compile(
    r"(password|passwd|token|secret|(api|access|auth|private)[_-]?key)$", re.IGNORECASE
)
"""Matches the names of options and query parameters that hold secrets."""
_ADDRESS: Final = re.compile(
    r"(?P<scheme>[a-z][a-z0-9+.-]*)://((?P<user>[^/?#]*)@)?[^/?#]*(?P<path>[^?#]*)(?P<query>.*)",
    re.IGNORECASE | re.DOTALL,
)
_SECRET_PATHS: Final = frozenset({"http", "https", "ws", "wss", "rtsp", "rtsps"})
"""URL schemes whose paths are often secret themselves, as with webhooks and cameras."""

_secrets: dict[str, None] = {}


def hide_secrets(options: object, name: str = "") -> None:
    """Register everything that may be secret in the options of users' own code, to be redacted from now on."""
    if isinstance(options, Mapping):
        for key, value in options.items():
            hide_secrets(value, str(key))
    elif isinstance(options, list | tuple):
        for option in options:
            hide_secrets(option, name)
    elif isinstance(options, str):
        candidates = [options] if _NAME.search(name) else []
        if address := _ADDRESS.match(options):
            candidates += _in_address(address)
        for secret in (*candidates, *map(unquote, candidates)):
            if len(secret) >= CHARACTERS_MIN and len(_secrets) < SECRETS_MAX:
                _secrets[secret] = None


def _in_address(address: re.Match[str]) -> list[str]:
    user, path, query = address["user"] or "", address["path"], address["query"]
    candidates = [user, user.partition(":")[2]]
    candidates += [value for key, value in parse_qsl(query.lstrip("?")) if _NAME.search(key)]
    return (
        [*candidates, path + query, path]
        if address["scheme"].lower() in _SECRET_PATHS
        else candidates
    )


def without_secrets(text: str) -> str:
    """Return a text with the registered secrets redacted, except where they are part of a longer word."""
    for secret in sorted(_secrets, key=len, reverse=True):
        if secret in text:
            before = r"(?<!\w)" if secret[0].isalnum() else ""
            after = r"(?!\w)" if secret[-1].isalnum() else ""
            text = re.sub(before + re.escape(secret) + after, HIDDEN, text)
    return text


def reason_of(error: BaseException) -> str:
    """Return a redacted summary of an exception from users' own code, such as `ValueError: no such port`."""
    return without_secrets(f"{type(error).__name__}: {error}")[:_REASON_CHARACTERS_MAX]


def root_reason(error: BaseException) -> str:
    """Return the root cause of a wrapped exception in one line, without secrets."""
    while isinstance(error.__cause__, Exception):
        error = error.__cause__
    return " ".join(reason_of(error).split()).removesuffix(":")


def traceback_of(error: BaseException) -> str:
    """Return the redacted traceback of an exception, for the log."""
    return without_secrets("".join(traceback.format_exception(error)).rstrip())
