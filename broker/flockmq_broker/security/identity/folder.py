"""Writes the identity folder of a member.

    ca.pem          certificate of the fleet's authority, which the member trusts
    own.pem         the member's certificate
    own.key         its private key
    revoked.json    the newest revocation list
    fleet-key.pem   the keys that all devices of the fleet share, encrypted for this device
    signers.pem     other devices' certificates, which old releases kept here; it is only read
    model.key       an operator's key, to sign model manifests

Each folder with keys gets a `.gitignore`, so that `git add .` next to it adds none of them.
"""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING, Final

from flockmq_broker.base.errors import SecretUnusable
from flockmq_broker.base.files.secret_file import NewFile, write_file, write_files

if TYPE_CHECKING:
    from pathlib import Path

AUTHORITY_FILE: Final = "ca.pem"
CERTIFICATE_FILE: Final = "own.pem"
KEY_FILE: Final = "own.key"
REVOKED_FILE: Final = "revoked.json"
FLEET_KEY_FILE: Final = "fleet-key.pem"
SIGNERS_FILE: Final = "signers.pem"
MODEL_KEY_FILE: Final = "model.key"
SECRET_FILES: Final = (KEY_FILE, FLEET_KEY_FILE)
GIT_FILE: Final = ".gitignore"
_KNOWN_NAMES: Final = frozenset(
    {
        *(AUTHORITY_FILE, CERTIFICATE_FILE, KEY_FILE, REVOKED_FILE),
        *(FLEET_KEY_FILE, SIGNERS_FILE, MODEL_KEY_FILE),
        *("published", "ca.key", "book.json", "lock"),
    }
)
"""Files in an identity folder and in the authority's folder."""
_SECRETS: Final = (KEY_FILE, FLEET_KEY_FILE, MODEL_KEY_FILE, "ca.key", "book.json")


def hide_from_git(directory: Path) -> None:
    """Write a `.gitignore` into a folder with keys, unless it has one.

    Git then ignores the whole folder, or only the keys if the folder also contains other files.

    Raises:
        SecretUnusable: The file cannot be written.
    """
    path = directory / GIT_FILE
    if path.exists():
        return
    only_known = {entry.name for entry in directory.iterdir()} <= _KNOWN_NAMES
    lines = ["*"] if only_known else [f"/{name}" for name in _SECRETS]
    write_file(path, "".join(f"{line}\n" for line in lines).encode())


def write_identity(
    directory: Path, authority: bytes, certificate: bytes, key: bytes, fleet_key: bytes = b""
) -> None:
    """Write the identity folder of a new member, completely or not at all.

    Args:
        directory: The folder; created if it is missing.
        authority: The certificate of the fleet's authority, as PEM.
        certificate: The member's certificate, as PEM.
        key: The member's private key, as PEM.
        fleet_key: The notice with the fleet's shared keys, as PEM; empty: the member is not a device, or receives it
            from the mesh.

    Raises:
        SecretUnusable: A file cannot be written.
    """
    try:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    except OSError as error:
        raise SecretUnusable(f"{directory} cannot be created: {error.strerror}") from None
    had_git_file = (directory / GIT_FILE).exists()
    files = {KEY_FILE: key, AUTHORITY_FILE: authority, CERTIFICATE_FILE: certificate}
    if fleet_key:
        files[FLEET_KEY_FILE] = fleet_key
    try:
        hide_from_git(directory)
        write_files(
            [
                NewFile(directory / name, content, name in SECRET_FILES)
                for name, content in files.items()
            ]
        )
    except SecretUnusable:
        with contextlib.suppress(OSError):
            if not had_git_file:
                (directory / GIT_FILE).unlink(missing_ok=True)
            directory.rmdir()  # fails if it contains other files
        raise
