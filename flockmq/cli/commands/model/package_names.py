"""Resolves a command's PACKAGE argument to a model package."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from flockmq_agent.core.config.paths import path_exists
from flockmq_agent.models.packages.package import read_package
from flockmq_agent.models.packages.package_folder import PackageFolder

if TYPE_CHECKING:
    from flockmq_agent.models.packages.package import Package


def find_package(name: str) -> Package:
    """Return a package by its folder, or by its name if it ships with flockmq.

    Raises:
        ModelMissing: There is no such package.
        ModelUnusable: The folder is not a valid package.
    """
    path = Path(name)
    if path.name == name and not path_exists(path):
        for package in PackageFolder().packages:
            if name == f"{package.draft.name}-{package.draft.version}":
                return package
    return read_package(path)
