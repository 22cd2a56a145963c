"""Reads device.toml, or the file of a hall, into a table."""

from __future__ import annotations

import tomllib
from typing import TYPE_CHECKING, Any, Final

from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.contract.text.printable import one_line
from flockmq_broker.api.errors import TextFileError
from flockmq_broker.api.runtime import read_text

if TYPE_CHECKING:
    from pathlib import Path

__all__ = ["read_table"]

_BYTES_MAX: Final = 1024 * 1024
"""Maximum file size: ten times the largest useful configuration."""


def read_table(
    path: Path, what: str = "the configuration", advice: str = "name your device.toml with --config"
) -> dict[str, Any]:
    """Return the contents of a TOML file.

    Args:
        path: The file.
        what: Names its contents in messages.
        advice: The remedy if there is no such file.

    Raises:
        ConfigError: The file cannot be read, or is not TOML.
    """
    try:
        text = read_text(path, what, bytes_max=_BYTES_MAX)
    except OSError as error:
        if isinstance(error, PermissionError):
            advice = "let the user who runs flockmq read it"
        raise ConfigError(f"{path} cannot be read: {error.strerror}; {advice}") from None
    except TextFileError as error:
        raise ConfigError(str(error)) from None
    try:
        return tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        from flockmq_agent.core.config.error_messages import explain_syntax  # noqa: PLC0415 - few files have errors

        raise ConfigError(f"{path} is not TOML: {explain_syntax(text, one_line(error))}") from None
