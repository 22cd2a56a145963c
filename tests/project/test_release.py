"""`make release`, in a repository that has only the files which it changes."""

import runpy
import shutil
import subprocess
from datetime import date

import pytest

from flockmq.version import VERSION
from sim.devices.releases import COMMITS
from tests.support.paths import ROOT
from tools.release import ReleaseError, release
from tools.upgrade_notes import HEADING, faults_of, title_for

pytestmark = pytest.mark.skipif(
    not VERSION.endswith(".dev") or not shutil.which("git"), reason="needs git, and no release"
)
RELEASE = VERSION.removesuffix(".dev")
LAST = list(COMMITS)[-1]
TODAY = date(2027, 3, 1)


def git(folder, *arguments):
    return subprocess.check_output(["git", *arguments], cwd=folder, text=True).strip()


@pytest.fixture
def repository(tmp_path):
    folder = tmp_path / "repository"
    for name in (
        "flockmq/version.py",
        "CHANGELOG.md",
        "docs/upgrading.md",
        "sim/devices/releases.py",
    ):
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, folder / name)
    git(folder, "init", "--quiet")
    git(folder, "config", "user.name", "test")
    git(folder, "config", "user.email", "test@localhost")
    git(folder, "add", ".")
    git(folder, "commit", "--message", "Start")
    return folder


@pytest.mark.slow
def test_release_is_built_dated_and_tagged_and_the_next_version_begins(repository, tmp_path):
    built = tmp_path / "built.py"
    assert release(repository, ["cp", "flockmq/version.py", built], TODAY) == RELEASE

    assert runpy.run_path(built)["VERSION"] == RELEASE
    tagged = git(repository, "show", f"v{RELEASE}:CHANGELOG.md")
    assert f"## {RELEASE}\n\nReleased on 2027-03-01.\n" in tagged
    assert "## Unreleased" not in tagged

    commit = git(repository, "rev-parse", "--short=8", f"v{RELEASE}^{{commit}}")
    assert runpy.run_path(repository / "sim/devices/releases.py")["COMMITS"][RELEASE] == commit
    page = (repository / "docs/upgrading.md").read_text()
    assert f"git show {commit}:docs/upgrading.md" in page
    assert f"`git checkout {commit} && pip install .`" in page
    assert f"{title_for(RELEASE)}\nDevices keep their configuration and state.\n\n## " in page
    assert LAST not in page
    assert "is the commit" not in page, "that remark was about the release before"
    assert page.count("\n- ") == 1, "the restrictions of the release before are gone"
    assert not git(repository, "status", "--porcelain")
    assert release(repository, ["true"], TODAY) not in {RELEASE, VERSION}


@pytest.mark.slow
def test_failed_build_changes_nothing(repository):
    with pytest.raises(ReleaseError, match="nothing was released"):
        release(repository, ["false"], TODAY)
    assert git(repository, "log", "--format=%s") == "Start"
    assert not git(repository, "status", "--porcelain")
    assert not git(repository, "tag")


@pytest.mark.slow_cases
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


TABLE = f"State stays.\n\n{HEADING}\n|---|---|---|---|\n"


def page_with(upgrading):
    return f"{title_for(LAST)}\n{upgrading}\n\n{title_for('0.2.0')}\n- An older change.\n"


@pytest.mark.slow
def test_upgrade_page_has_no_change_without_a_warning():
    assert not list(faults_of((ROOT / "docs/upgrading.md").read_text(), LAST))


def test_last_release_needs_a_section():
    (fault,) = faults_of(page_with("State stays."), "99.0.0")
    assert "is missing" in fault


@pytest.mark.parametrize(
    ("upgrading", "fault"),
    [
        (TABLE + '| a | b | "the agent … is lost" | c |', None),
        ("State stays.\nSo do files.", None),
        (TABLE + '| a | b | "the agent … has gone fishing" | c |', "not in the code"),
        (TABLE + '| a | b | "The failure detector for the agents" | c |', "not in the code"),
        (TABLE + '| a | b | "is lost" | c |', "must quote"),
        (TABLE + "| a | b | nothing | c |", "must quote"),
        (TABLE + "| a | b | | c |", "must quote"),
        (TABLE + "| a | b | c |", "is no row"),
        ("- A counter is now 0.", "is no row"),
        ("State stays.\n- A counter is now 0.", "is no row"),
        ("State stays.\n\nA counter is now 0.", "is no row"),
        ("**flockmq does not\nwarn you of this.**", "let flockmq warn"),
    ],
)
def test_each_change_must_quote_a_warning_of_the_code(upgrading, fault):
    faults = list(faults_of(page_with(upgrading), LAST))
    assert fault in faults[0] if fault else not faults


def test_change_without_a_warning_stops_the_release(repository):
    (repository / "docs/upgrading.md").write_text(page_with("- A counter is now 0."))
    git(repository, "commit", "--all", "--message", "Change a meaning")
    with pytest.raises(ReleaseError, match="must warn of every change"):
        release(repository, ["true"], TODAY)
    assert not git(repository, "tag")
