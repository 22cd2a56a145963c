"""`deploy/pi/install` with a small wheel; `tests/release/docker/test_pi_install.py` installs flockmq itself."""

import os
import shutil
import subprocess
import sys
from importlib import metadata
from pathlib import Path

import pytest
from packaging.requirements import Requirement

from tests.project.docs.pages import edit
from tests.release.deploy.machine import INSTALL, Machine, make_repository, make_wheel, write_wheel
from tests.support.paths import ROOT

UNIT = "/etc/systemd/system/flockmq.service"
RULES = "/etc/udev/rules.d/60-flockmq-edgetpu.rules"
WIFI = "/etc/NetworkManager/conf.d/flockmq-wifi.conf"
RETRIES = "/etc/NetworkManager/conf.d/flockmq-retries.conf"
ENROL = "sudo flockmq fleet enroll CODE"
WRITE_CONFIG = "runuser -u flockmq -- sh -c 'echo 1 >/var/lib/flockmq/device.toml'"


@pytest.fixture
def machine(tmp_path):
    machine = Machine(tmp_path)
    if os.geteuid() or machine.shell("true").returncode:
        pytest.skip("needs root, unshare, overlay mounts and python3-venv")
    return machine


def done(result):
    """Return what a successful command printed."""
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


def failed(result):
    assert result.returncode != 0, result.stdout
    return result.stderr


@pytest.mark.long
@pytest.mark.skipif(shutil.which("shellcheck") is None, reason="needs shellcheck: apt install")
def test_installer_passes_shellcheck():
    command = ["shellcheck", INSTALL, INSTALL.with_name("time-server")]
    found = subprocess.run(command, capture_output=True, text=True, check=False)
    assert found.stdout == ""


@pytest.mark.long
@pytest.mark.parametrize(("version", "is_updated"), [("0.3.9", True), ("0.3.23", False)])
def test_old_picamera2_is_updated(machine, tmp_path, version, is_updated):
    package = "/usr/lib/python3/dist-packages/picamera2"
    about = f"{package}-{version}.egg-info"
    done(
        machine.shell(f"mkdir -p {package} {about} && echo 'Version: {version}' >{about}/PKG-INFO")
    )
    told = done(machine.install("--camera", make_wheel(tmp_path, "1")))
    assert any("python3-picamera2" in call for call in machine.calls()) == is_updated
    assert ("needs picamera2 0.3.23" in told) == is_updated  # this apt-get changes nothing


@pytest.mark.long
def test_upgrade_keeps_the_state_and_removal_leaves_nothing(machine, tmp_path):
    done(machine.shell("groupadd apex"))  # that of a PCIe Coral
    before = machine.files()
    told = done(machine.install(make_wheel(tmp_path, "1")))
    assert "apex" in done(machine.shell("id -nG flockmq"))
    assert "flockmq 1" in told  # doctor
    assert ENROL in told
    assert done(machine.shell("flockmq status")) == "flockmq 1 status\n"
    assert "systemctl restart flockmq" not in machine.calls()
    done(machine.shell(WRITE_CONFIG))
    machine.set_service("active")
    state = done(machine.shell("ls -lRn --time-style=full-iso /var/lib/flockmq"))

    told = done(machine.install(make_wheel(tmp_path, "2")))
    assert "flockmq 2 doctor --config /var/lib/flockmq/device.toml" in told
    assert ENROL not in told
    assert "systemctl restart flockmq" in machine.calls()
    assert done(machine.shell("ls -lRn --time-style=full-iso /var/lib/flockmq")) == state
    assert done(machine.shell("grep include-system /opt/flockmq/pyvenv.cfg")).endswith("true\n")
    assert done(machine.shell(f"cat {UNIT} {RULES}"))

    machine.calls()
    own = "/opt/flockmq/share/flockmq/install"
    assert "kept /var/lib/flockmq," in done(machine.shell(f"{own} --remove"))
    assert machine.calls()[0] == "systemctl disable --now flockmq.service"
    kept = machine.files() - before
    assert "0 /var/lib/flockmq/device.toml" in kept
    assert all("/var/lib/flockmq" in line for line in kept)
    assert "kept /var/lib/flockmq," in done(machine.install("--remove", typed="n\n"))
    assert machine.files() - before == kept
    assert "deleting /var/lib/flockmq" in done(machine.install("--remove", typed="y\n"))
    assert machine.files() == before


@pytest.mark.long
def test_interrupted_run_can_be_repeated_and_failed_upgrade_changes_nothing(machine, tmp_path):
    before = machine.files()
    wheel = make_wheel(tmp_path, "1")
    for moment in ("sync ", "systemctl daemon-reload"):
        machine.kill(moment)
        assert machine.install(wheel).returncode
    machine.kill()
    done(machine.install(wheel))
    assert "flockmq 1" in done(machine.shell("/opt/flockmq/bin/flockmq"))

    assert "nowhere.whl" in failed(machine.install("nowhere.whl"))
    assert "flockmq 1" in done(machine.shell("/opt/flockmq/bin/flockmq"))

    machine.kill("systemctl daemon-reload")
    assert machine.install("--remove", "--yes").returncode
    machine.kill()
    done(machine.install("--remove", "--yes"))
    assert machine.files() == before


@pytest.mark.long
def test_upgrade_that_would_end_a_running_device_changes_nothing(machine, tmp_path):
    done(machine.install(make_wheel(tmp_path, "1")))
    broken = make_wheel(tmp_path, "2", refuses="doctor")
    told = failed(machine.install(broken))
    assert "nothing was changed:\nflockmq 2 doctor\n" in told
    assert "stop the device" not in told

    done(machine.shell(WRITE_CONFIG))
    machine.set_service("active")
    machine.calls()
    stricter = make_wheel(tmp_path, "3", refuses="--config")
    told = failed(machine.install(stricter))
    assert "nothing was changed:\nflockmq 3 doctor --config" in told
    assert "stop the device first: sudo systemctl stop flockmq" in told
    assert "systemctl restart flockmq" not in machine.calls()
    assert "flockmq 1" in done(machine.shell("/opt/flockmq/bin/flockmq; ! ls /opt/flockmq.next"))
    machine.set_service("inactive")  # then nothing runs that it could end
    assert "the device is not running" in done(machine.install(stricter))


ADD_WORKING_AGENT = """
echo User=flockmq >/etc/systemd/system/flockmq-agent.service
echo /etc/systemd/system/flockmq-agent.service >>/var/lib/flockmq.made
cd /opt/flockmq/lib/*/site-packages
mkdir -p flockmq_agent/cli/board
echo 'print("heartbeats")' >flockmq_agent/cli/board/installer_steps.py
"""


@pytest.mark.slow
def test_upgrade_without_a_folder_renews_the_agents_service_and_keeps_its_user(machine, tmp_path):
    done(machine.install(make_wheel(tmp_path, "1")))
    done(machine.shell(ADD_WORKING_AGENT))
    done(machine.install(make_wheel(tmp_path, "2")))
    unit = done(machine.shell("cat /etc/systemd/system/flockmq-agent.service"))
    assert "\nExecStopPost=" in unit and "\nUser=flockmq\n" in unit


@pytest.mark.slow
def test_previous_version_returns_if_the_agent_ends_with_the_new_one(machine, tmp_path):
    done(machine.install(make_wheel(tmp_path, "1")))
    done(machine.shell(ADD_WORKING_AGENT))
    machine.set_service("active")
    needs_version_1 = '*"is-active flockmq-agent") flockmq | grep -q 1; exit ;;'
    edit(machine.folder / "bin/systemctl", "esac", f"{needs_version_1} esac")
    assert "the agent does not keep running" in failed(machine.install(make_wheel(tmp_path, "2")))
    assert "flockmq 1" in done(machine.shell("flockmq"))
    assert machine.calls()[-1] == "systemctl start flockmq-agent"


@pytest.mark.slow
def test_previous_version_returns_if_the_new_one_does_not_start(machine, tmp_path):
    done(machine.install(make_wheel(tmp_path, "1")))
    machine.set_service("active")
    told = failed(machine.install(make_wheel(tmp_path, "2", refuses="run")))
    assert "does not start, so the previous one is running again" in told
    assert "flockmq 1" in done(machine.shell("/opt/flockmq/bin/flockmq"))


@pytest.mark.long
def test_installer_says_if_the_previous_version_does_not_start_either(machine, tmp_path):
    done(machine.install(make_wheel(tmp_path, "1", refuses="run")))
    machine.set_service("activating")  # systemd starts it again and again
    told = failed(machine.install(make_wheel(tmp_path, "2", refuses="run")))
    assert "neither the new version nor the previous one starts" in told
    assert "flockmq 1" in done(machine.shell("/opt/flockmq/bin/flockmq"))
    machine.calls()
    done(machine.install(make_wheel(tmp_path, "3")))
    assert "systemctl restart flockmq" in machine.calls()


@pytest.mark.slow
def test_files_of_others_stay(machine, tmp_path):
    done(machine.shell(f"mkdir /opt/flockmq /opt/flockmq.previous; echo theirs >{UNIT}"))
    before = machine.files()
    told = failed(machine.install(make_wheel(tmp_path, "1")))
    assert f"leaves them alone: /opt/flockmq /opt/flockmq.previous {UNIT}" in told
    assert "has installed nothing here" in done(machine.install("--remove", "--yes"))
    assert machine.files() == before
    assert machine.calls() == []


@pytest.mark.slow
def test_command_of_another_installation_stays(machine, tmp_path):
    done(machine.shell("ln -s /nowhere/flockmq /usr/local/bin/flockmq"))
    before = machine.files()
    told = done(machine.install(make_wheel(tmp_path, "1")))
    assert "kept /usr/local/bin/flockmq" in told
    assert "sudo /opt/flockmq/bin/flockmq fleet enroll" in told
    done(machine.install("--remove", "--yes"))
    assert machine.files() == before


@pytest.mark.slow
def test_unsuitable_machine_is_explained_before_anything_changes(machine, tmp_path):
    wheel = make_wheel(tmp_path, "1")
    before = machine.files()
    (tmp_path / "bin" / "getconf").write_text("#!/bin/sh\necho 32\n")
    (tmp_path / "bin" / "getconf").chmod(0o755)
    assert "use 64-bit Raspberry Pi OS" in failed(machine.install(wheel))
    (tmp_path / "bin" / "getconf").rename(tmp_path / "bin" / "findmnt").write_text(
        "#!/bin/sh\necho overlayroot\n"
    )
    assert "the next boot would undo this" in failed(machine.install(wheel))
    assert "unknown option --upgrade" in failed(machine.install("--upgrade"))
    assert machine.files() == before


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        ("--folder-only", "need --swarm FOLDER"),
        ("--agent-user", "need --swarm FOLDER"),
        ("--swarm . --folder-only new.whl", "leave out new.whl"),
        ("--swarm . --folder-only --camera", "leave out --camera"),
        ("--swarm . --folder-only", "leave out --folder-only"),
    ],
)
def test_option_that_cannot_apply_is_explained(machine, arguments, reason):
    assert reason in failed(machine.install(*arguments.split()))
    assert machine.calls() == []


@pytest.mark.slow
def test_wifi_and_the_wait_for_the_time_are_set_up_once(machine, tmp_path):
    (tmp_path / "net/wlan0/phy80211").mkdir(parents=True)
    done(machine.shell("mkdir -p /etc/NetworkManager/conf.d"))
    before, wheel = machine.files(), make_wheel(tmp_path, "1")
    assert "switching Wi-Fi power saving off" in done(machine.install(wheel))
    enabling = {
        f"systemctl enable --quiet --now --no-block flockmq-{unit}"
        for unit in ("wifi.timer", "time.service")
    }
    assert {"iw dev wlan0 set power_save off", *enabling} <= set(machine.calls())
    assert "wifi.powersave=2" in done(machine.shell(f"cat {WIFI}; sed -i s/=2/=3/ {WIFI}"))
    done(machine.shell(f"rm {RETRIES}"))  # as on a board of release 0.11.0
    assert "power saving" not in done(machine.install(wheel))
    assert enabling.isdisjoint(machine.calls())  # the user may have disabled them
    assert "[main]\nautoconnect-retries-default=0\n" in done(machine.shell(f"cat {RETRIES}"))
    assert "wifi.powersave=3" in done(machine.shell(f"cat {WIFI}"))
    done(machine.install("--remove", "--yes"))
    assert machine.files() == before


REQUIRES = ("needed", "optional; extra == 'camera'")
PINS = "needed==1\noptional==1\n"


def offer_dependencies(machine):
    for name in ("needed", "optional"):
        for version in ("1", "2"):
            write_wheel(machine.registry, name, version, {})


def installed_dependencies(machine):
    listed = done(machine.shell("ls /opt/flockmq/lib/*/site-packages")).split()
    return [
        name.removesuffix(".dist-info")
        for name in listed
        if name.startswith(("needed", "optional"))
    ]


@pytest.mark.long
@pytest.mark.parametrize(
    "what", ["{wheel}[camera]", "{clone}[camera]", "flockmq[camera] @ git+file://{clone}"]
)
def test_each_source_gets_its_own_pins(machine, tmp_path, what):
    offer_dependencies(machine)
    wheel = make_wheel(tmp_path, "1", requires=REQUIRES, pins=PINS)
    clone = make_repository(tmp_path / "clone", wheel, PINS)
    (tmp_path / "flockmq").mkdir()  # an unrelated clone where the installer is run
    (tmp_path / "flockmq/constraints.txt").write_text("needed==2\n")
    done(machine.install(what.format(wheel=wheel, clone=clone)))
    assert installed_dependencies(machine) == ["needed-1", "optional-1"]


@pytest.mark.long
def test_upgrade_replaces_untested_versions_unless_it_is_undone(machine, tmp_path):
    offer_dependencies(machine)
    told = done(machine.install(make_wheel(tmp_path, "1", requires=REQUIRES, pins=None)))
    assert "does not list its tested dependencies" in told
    machine.set_service("active")
    failed(machine.install(make_wheel(tmp_path, "2", refuses="run", requires=REQUIRES, pins=PINS)))
    assert installed_dependencies(machine) == ["needed-2"]
    assert "needed" not in done(machine.shell("cat /opt/flockmq/constraints.txt"))
    done(machine.install(make_wheel(tmp_path, "3", requires=REQUIRES, pins=PINS)))
    assert installed_dependencies(machine) == ["needed-1"]


def constraints_on(suite, folder):
    """Return the installer's pins on a release of Debian that has no numpy yet."""
    (folder / "os-release").write_text(f"VERSION_CODENAME={suite}\n")
    functions = INSTALL.read_text().rpartition('\nmain "$@"')[0]
    functions = functions.replace("/etc/os-release", str(folder / "os-release"))
    script = f"{functions}\nPYTHON=false\nconstraints_for ."
    return subprocess.check_output(["bash", "-c", script], cwd=ROOT, text=True)


def test_debian_13_gets_the_tested_pins(tmp_path):
    assert constraints_on("trixie", tmp_path) == (ROOT / "constraints.txt").read_text()


@pytest.mark.slow
def test_pins_on_debian_12_accept_the_numpy_1_that_its_packages_need(tmp_path):
    printed = constraints_on("bookworm", tmp_path)
    pins = [
        Requirement(text)
        for line in printed.splitlines()
        if (text := line.partition("#")[0].strip())
    ]
    assert str(pins[0]) == "numpy<2"
    refusing = [
        f"{pin} needs {needed}"
        for pin in pins
        for installed in metadata.distributions(name=pin.name)
        if installed.version in pin.specifier
        for needed in map(Requirement, installed.requires or ())
        if needed.name == "numpy" and "1.26.4" not in needed.specifier
        if needed.marker is None or needed.marker.evaluate({"extra": "", "python_version": "3.11"})
    ]
    assert refusing == []


@pytest.mark.long
def test_compiled_module_of_the_previous_version_does_not_shadow_new_source(machine, tmp_path):
    """A single board may be upgraded from a release that compiled the broker."""

    def imported():
        find = "import importlib.util; print(importlib.util.find_spec('mesh').origin)"
        return Path(done(machine.shell(f'/opt/flockmq/bin/python -Ic "{find}"')).strip()).name

    done(machine.install(make_wheel(tmp_path, "1", modules=["mesh.py", "mesh.so"])))
    machine.set_service("active")
    broken = make_wheel(tmp_path, "2", refuses="run", modules=["mesh.py"])
    assert "the previous one is running again" in failed(machine.install(broken))
    assert imported() == "mesh.so"
    done(machine.install(make_wheel(tmp_path, "3", modules=["mesh.py"])))
    assert imported() == "mesh.py"


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("version", "suffices"), [("4.6.0", False), ("4.11.0", True), ("5.0.0", True), ("", False)]
)
def test_opencv_that_is_older_than_the_requirement_does_not_suffice(tmp_path, version, suffices):
    (python := tmp_path / "bin/python").parent.mkdir()
    python.write_text(f'#!/bin/sh\necho {version}; [ -n "{version}" ]\n')
    python.chmod(0o755)
    (requirement,) = {
        line.partition(";")[0] for line in metadata.requires("flockmq") if "opencv" in line
    }
    script = f"source <(sed '$d' {INSTALL}); environment={tmp_path}; has_opencv '{requirement}'"
    assert (subprocess.run(["bash", "-c", script], check=False).returncode == 0) == suffices


@pytest.mark.slow
def test_agent_imports_the_installed_rover_control(tmp_path):
    def imported():
        command = [
            tmp_path / "agent/bin/python",
            "-Bc",
            "import rover_control as m; print(m.__file__)",
        ]
        return subprocess.check_output(command, cwd=tmp_path, text=True).strip()

    def install():
        script = f"""source <(sed '$d' {INSTALL})
            here={INSTALL.parent} environment={tmp_path}/flockmq SWARM={tmp_path}/none PYTHON={sys._base_executable}
            make_agent_python {tmp_path}/agent; packages_of $environment"""
        return Path(subprocess.check_output(["bash", "-c", script], text=True).strip())

    packages = install()
    packages.mkdir(parents=True)
    (supplied := packages / "rover_control.py").write_text("# of an upgrade")
    assert imported() == str(supplied)
