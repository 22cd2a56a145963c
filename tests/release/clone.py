"""A copy of the working tree, for tests that work in a clone as a user does."""

import shutil

from tests.support.paths import ROOT

FOLDERS = ("agent", "broker", "deploy", "flockmq", "tools")
FILES = (".dockerignore", "Dockerfile", "LICENSE", "README.md", "constraints.txt", "pyproject.toml")


def copy_clone(into):
    """Copy all that an installation or an image is built from."""
    for name in FOLDERS:
        shutil.copytree(
            ROOT / name, into / name, ignore=shutil.ignore_patterns("__pycache__", "my-swarm")
        )
    for name in FILES:
        shutil.copy(ROOT / name, into)
