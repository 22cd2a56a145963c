"""The site that a fleet's new devices get. `flockmq fleet init --site` stores it in the authority's folder."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_agent.contract.errors import ConfigError
from flockmq_broker.api.runtime import read_text, write_file
from flockmq_broker.api.topics import is_id

if TYPE_CHECKING:
    from pathlib import Path

FILE: Final = "default-site"
USUAL_SITE: Final = "home"


def check_site(site: str, source: str = "--site") -> None:
    """Raise `ConfigError` if a site is named, but is not a valid id."""
    if site and not is_id(site):
        raise ConfigError(
            f"{source} {site} is not a valid id; use 1 to 32 characters of a-z, 0-9 and -"
        )


def store_default_site(directory: Path, site: str) -> None:
    """Store the site in an authority's folder. Raises `SecretUnusable`."""
    write_file(directory / FILE, f"{site}\n".encode())


def default_site(directory: Path) -> str:
    """Return the site that is stored in an authority's folder, or else the usual one. Raises `ConfigError`."""
    path = directory / FILE
    try:
        site = read_text(path, "the default site", bytes_max=1024).strip()
    except FileNotFoundError:
        return USUAL_SITE
    except OSError as error:
        raise ConfigError(f"{path} cannot be read: {error.strerror}; or use --site") from None
    check_site(site, f"{path}:")
    return site or USUAL_SITE
