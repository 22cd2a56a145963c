"""Recognises what a download often gives in place of a model, so that the user is told that and nothing else."""

from __future__ import annotations

import re
from typing import Final

HEAD_BYTES: Final = 256
"""How much of a file's beginning shows what it is."""
_DOWNLOAD_AGAIN: Final = "download the file itself, on GitHub with the Raw link"
_SIGNS: Final = {
    rb"<(!doctype|!--|html|head|body|meta|script|title)": ("a web page", _DOWNLOAD_AGAIN),
    rb"version https://git-lfs": ("a Git LFS pointer", "fetch the file with `git lfs pull`"),
    rb"[./]*(git/)?annex/objects/": ("a git-annex pointer", "fetch the file with `git annex get`"),
    rb'<\?xml|<error|\{\s*"(error|message|detail)|[345]\d\d\b[: ]|[a-z ]*(not found|denied|redirecting|invalid user)': (
        "a web server's message", f"check the address, and {_DOWNLOAD_AGAIN}",
    ),
    rb"\x1f\x8b\x08": ("a compressed archive", "unpack it"),
}  # fmt: skip


def describe_wrong_download(data: bytes) -> str:
    """Say what a file is and what to do, in words that follow its name; empty if it may be a model."""
    head = data[:HEAD_BYTES].removeprefix(b"\xef\xbb\xbf").lstrip().lower()
    for sign, (what, remedy) in _SIGNS.items():
        if re.match(sign, head):
            return f"is {what}, not a model; {remedy}"
    return ""
