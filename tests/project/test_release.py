"""`make release`, in a repository that has only the files which it changes."""

import runpy
import shutil
import subprocess
from datetime import date

import pytest

from flockmq.version import VERSION
from tests.support.paths import ROOT
from tools.release import ReleaseError, release

pytestmark = pytest.mark.skipif(
    not VERSION.endswith(".dev") or not shutil.which("git"), reason="needs git, and no release"
)
RELEASE = VERSION.removesuffix(".dev")
TODAY = date(2027, 3, 1)


def git(folder, *arguments):
    return subprocess.check_output(["git", *arguments], cwd=folder, text=True).strip()


@pytest.fixture
def repository(tmp_path):
    folder = tmp_path / "repository"
    for name in ("flockmq/version.py", "CHANGELOG.md", "sim/devices/releases.py"):
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, folder / name)
    git(folder, "init", "--quiet")
    git(folder, "config", "user.name", "test")
    git(folder, "config", "user.email", "test@localhost")
    git(folder, "add", ".")
    git(folder, "commit", "--message", "Start")
    return folder


def test_release_is_built_dated_and_tagged_and_the_next_version_begins(repository, tmp_path):
    built = tmp_path / "built.py"
    assert release(repository, ["cp", "flockmq/version.py", built], TODAY) == RELEASE

    assert runpy.run_path(built)["VERSION"] == RELEASE
    tagged = git(repository, "show", f"v{RELEASE}:CHANGELOG.md")
    assert f"## {RELEASE}\n\nReleased on 2027-03-01.\n" in tagged
    assert "## Unreleased" not in tagged

    commit = git(repository, "rev-parse", "--short=8", f"v{RELEASE}^{{commit}}")
    assert runpy.run_path(repository / "sim/devices/releases.py")["COMMITS"][RELEASE] == commit
    changelog = (repository / "CHANGELOG.md").read_text()
    assert f"| {RELEASE} | `{commit}` | {RELEASE} |" in changelog
    assert f"`git checkout {commit} && pip install .`" in changelog
    assert not git(repository, "status", "--porcelain")
    assert release(repository, ["true"], TODAY) not in {RELEASE, VERSION}


def test_failed_build_changes_nothing(repository):
    with pytest.raises(ReleaseError, match="nothing was released"):
        release(repository, ["false"], TODAY)
    assert git(repository, "log", "--format=%s") == "Start"
    assert not git(repository, "status", "--porcelain")
    assert not git(repository, "tag")


@pytest.mark.parametrize(
    ("version", "refusal"),
    [
        ("0.8.0.dev", "must be above"),  # released before there were tags
        ("0.7.1.dev", "must be above"),
        ("99.0.0", "must name the next release"),
        ("99.0.dev", "must name the next release"),
        ("99.01.0.dev", "must name the next release"),  # the wheel would be named 99.1.0
    ],
)
def test_bad_version_is_refused(repository, version, refusal):
    path = repository / "flockmq/version.py"
    path.write_text(path.read_text().replace(f'Final = "{VERSION}"', f'Final = "{version}"'))
    git(repository, "commit", "--all", "--message", "Set the version")
    with pytest.raises(ReleaseError, match=refusal):
        release(repository, ["true"], TODAY)
    assert not git(repository, "tag")


def test_uncommitted_changes_are_refused_and_kept(repository):
    (repository / "CHANGELOG.md").write_text("mine")
    with pytest.raises(ReleaseError, match="uncommitted changes"):
        release(repository, ["true"], TODAY)
    assert (repository / "CHANGELOG.md").read_text() == "mine"
