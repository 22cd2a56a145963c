"""Reads the class names that Ultralytics appends to a TFLite file, as a ZIP archive with one document."""

from __future__ import annotations

import ast
import io
import json
import zipfile
import zlib
from typing import Final

DOCUMENT_BYTES_MAX: Final = 256 * 1024
"""Maximum size of the document. The 1,203 names of LVIS take 50 KB."""


def class_names_in(model: bytes) -> str:
    """Return the class names of a TFLite file as JSON; empty if it has none."""
    try:
        with (
            zipfile.ZipFile(io.BytesIO(model)) as archive,
            archive.open(archive.infolist()[0]) as file,
        ):
            text = file.read(DOCUMENT_BYTES_MAX).decode()
        # Earlier versions of Ultralytics write a Python dictionary instead of JSON.
        document = ast.literal_eval(text) if text.startswith("{'") else json.loads(text)
        return json.dumps(document["names"])
    except (
        zipfile.BadZipFile,
        zlib.error,
        EOFError,
        LookupError,
        RuntimeError,
        SyntaxError,
        TypeError,
        ValueError,
    ):
        return ""
