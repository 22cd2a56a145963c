"""Releases the current version, and begins the next one: `make release`.

The release gets a commit, a tag such as `v0.9.0`, and a wheel in `dist/`. A second commit begins the next version, and
lets the upgrade page and the tests start from the release. Nothing is pushed. If the wheel cannot be built,
the repository stays as it was.
"""

from __future__ import annotations

import re
import subprocess
import sys
from datetime import UTC, date, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Final

from tools.upgrade_notes import faults_of

if TYPE_CHECKING:
    from collections.abc import Sequence

__all__ = ["ReleaseError", "release"]

_VERSION: Final = "flockmq/version.py"
_CHANGELOG: Final = "CHANGELOG.md"
_UPGRADING: Final = "docs/upgrading.md"
_RELEASES: Final = "sim/devices/releases.py"
_NUMBER: Final = r"(0|[1-9]\d*)\.(0|[1-9]\d*)\.(0|[1-9]\d*)"
_UNRELEASED: Final = "## Unreleased\n"
_DETAILS: Final = r"^(?:### From |## Before you go back|## Fleets with several releases).*\n\n"
"""The headings of the upgrade page's sections in which all but the opening paragraph is about one release."""
_FIXED: Final = (
    "- They have the problems that [the changelog](../CHANGELOG.md) lists as fixed since then.\n\n"
)


class ReleaseError(Exception):
    """The repository is not ready for a release, or a step has failed."""


def release(root: Path, build: Sequence[str], today: date) -> str:
    """Release the repository in `root`, whose wheel the command `build` makes, and return the version."""
    if _git(root, "status", "--porcelain"):
        raise ReleaseError("there are uncommitted changes; commit or remove them first")
    found = re.search(rf'VERSION: Final = "({_NUMBER})\.dev"', (root / _VERSION).read_text())
    if found is None:
        raise ReleaseError(f'VERSION in {_VERSION} must name the next release, as in "1.2.0.dev"')
    version, following = found[1], f"{found[2]}.{int(found[3]) + 1}.0"
    last = re.search(rf"(?m)^## ({_NUMBER})$", (root / _CHANGELOG).read_text())
    if last is None:
        raise ReleaseError(f"{_CHANGELOG} names no earlier release")
    if _order(version) <= _order(last[1]):
        raise ReleaseError(f"VERSION in {_VERSION} must be above {last[1]}, the last release")
    if _git(root, "tag", "--list", f"v{version}"):
        raise ReleaseError(f"the tag v{version} exists already; raise VERSION in {_VERSION}")
    if faults := list(faults_of((root / _UPGRADING).read_text(), last[1])):
        what = f"flockmq must warn of every change since {last[1]} in {_UPGRADING}:"
        raise ReleaseError("\n  ".join([what, *faults]))

    try:
        _replace(root / _VERSION, f'"{version}.dev"', f'"{version}"')
        _replace(root / _CHANGELOG, _UNRELEASED, f"## {version}\n\nReleased on {today}.\n")
        if subprocess.run(build, cwd=root, check=False).returncode:
            raise ReleaseError("the wheel could not be built; nothing was released")
        _git(root, "commit", "--all", "--message", f"Release {version}")
    finally:
        _git(root, "checkout", "--", _VERSION, _CHANGELOG)  # undoes what was not committed
    _git(root, "tag", "--annotate", f"v{version}", "--message", f"flockmq {version}")
    _begin(root, following, after=version, before=last[1])
    return version


def _order(version: str) -> list[int]:
    return [int(each) for each in version.split(".")]


def _begin(root: Path, version: str, *, after: str, before: str) -> None:
    """Commit the start of `version`. The last commit is the release `after`, which has followed `before`."""
    commit = _git(root, "rev-parse", "--short=8", "HEAD")
    _replace(root / _VERSION, f'Final = "{after}"', f'Final = "{version}.dev"')
    _replace(root / _RELEASES, '",\n}\n', f'",\n    "{after}": "{commit}",\n}}\n')
    _replace(root / _CHANGELOG, f"## {after}\n", f"{_UNRELEASED}\n## {after}\n")
    page = root / _UPGRADING
    text = re.sub(rf"(?m)({_DETAILS}(?:.+\n)+\n)(?:(?!#).*\n)*", r"\1", page.read_text())
    text = re.sub(r"(?m)^Release \S+ is the commit .*\n\n", "", text)
    text = text.replace("## Older releases", f"{_FIXED}## Older releases").replace(before, after)
    page.write_text(re.sub(r"(git checkout|git show) [0-9a-f]{8}", rf"\1 {commit}", text))
    _git(root, "commit", "--all", "--message", f"Begin {version}")


def _replace(path: Path, old: str, new: str) -> None:
    text = path.read_text()
    if old not in text:
        raise ReleaseError(f"{path.name} lacks {old!r}")
    path.write_text(text.replace(old, new, 1))


def _git(root: Path, *arguments: str) -> str:
    done = subprocess.run(
        ["git", *arguments], cwd=root, capture_output=True, text=True, check=False
    )
    if done.returncode:
        raise ReleaseError(f"git {arguments[0]} has failed: {done.stderr.strip()}")
    return done.stdout.strip()


if __name__ == "__main__":
    try:
        released = release(Path(__file__).parents[1], ["make", "wheel"], datetime.now(UTC).date())
    except ReleaseError as error:
        sys.exit(f"make release: {error}")
    print(f"released {released}, with a wheel in dist/; publish it with `git push --follow-tags`")
