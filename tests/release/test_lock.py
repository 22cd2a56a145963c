"""constraints.txt agrees with pyproject.toml. If not, `make lock` writes it again."""

import tomllib
from itertools import chain

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.support.paths import ROOT

LOCK = (ROOT / "constraints.txt").read_text()
UNLOCKED_EXTRAS = {"tflite-runtime", "traffic", "forecaster"}
"""These need other versions, and have environments of their own in `tools/`."""


def test_each_dependency_is_pinned_to_a_version_that_it_allows():
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text())
    extras = settings["project"]["optional-dependencies"]
    declared = chain(
        settings["project"]["dependencies"],
        *(extras[name] for name in extras.keys() - UNLOCKED_EXTRAS),
        *settings["dependency-groups"].values(),
        settings["tool"]["uv"]["constraint-dependencies"],
    )
    pins = [line.split()[0].split("==") for line in LOCK.splitlines() if not line.startswith("#")]

    def is_pinned(requirement):
        name = canonicalize_name(requirement.name)
        versions = [version for package, version in pins if package == name]
        return versions and all(version in requirement.specifier for version in versions)

    assert [each for each in declared if not is_pinned(Requirement(each))] == []


def test_lock_names_no_registry():
    """Otherwise it would impose the mirror of whoever wrote it on every installation."""
    assert "://" not in LOCK
