"""A machine for `deploy/pi/install`: this one's programs, with folders of the test in place of those it writes to.

Everything happens in a mount namespace of its own. systemctl, udevadm, iw and apt-get only note how they were called,
but the service starts only if the installed program does.
"""

import os
import re
import shlex
import subprocess
import tomllib
import zipfile
from contextlib import contextmanager
from pathlib import Path

import pip

from tests.support.paths import ROOT

INSTALL = ROOT / "deploy" / "pi" / "install"
FOLDERS = {"opt": "/opt", "lib": "/var/lib", "etc": "/etc", "local": "/usr/local/bin"}
DEADLINE_S = 240
FIND_STDLIB = """/usr/bin/python3 -ISc 'import os; print(os.path.dirname(os.__file__))'"""
COPY_PIP = f"""
import shutil, sysconfig
shutil.copytree({str(Path(pip.__file__).parent)!r}, sysconfig.get_path("purelib") + "/pip")
"""
"""Takes the place of `ensurepip`, which compiles pip for each new environment, in six seconds of processor time."""


SMALL = """
import sys
def main():
    print("flockmq {version}", *sys.argv[1:])
    sys.exit("{refuses}" in sys.argv)
"""


BACKEND = """
import os, shutil
def build_wheel(directory, *_):
    return os.path.basename(shutil.copy("{wheel}", directory))
"""


class Machine:
    """One machine, whose service is stopped.

    Args:
        folder: An empty folder for what belongs to it.
    """

    def __init__(self, folder):
        self.folder = folder
        self.registry = folder / "registry"
        """The only place where pip finds dependencies."""
        for name in (*FOLDERS, "registry", "work", "bin", "net", "packages", "etc/udev/rules.d"):
            (folder / name).mkdir(parents=True, exist_ok=True)
        self._calls = folder / "calls"
        self._fail = folder / "fail"
        self._kill = folder / "kill"
        self._state = folder / "state"
        self.set_service("inactive")
        for path in (self._calls, self._fail, self._kill):
            path.touch()
        for name in ("systemctl", "udevadm", "apt-get", "apt-mark", "iw", "sync"):
            program = folder / "bin" / name
            program.write_text(
                f"""#!/bin/sh
echo "{name} $*" >>{self._calls}
if tail -n 1 {self._calls} | grep -qxF -f {self._kill}; then kill -9 $PPID; fi
case "$*" in
  "is-active flockmq") cat {self._state}; exec grep -qx active {self._state} ;;
  "restart flockmq") exec /opt/flockmq/bin/flockmq run ;;
esac
! tail -n 1 {self._calls} | grep -qxF -f {self._fail}
"""
            )
            program.chmod(0o755)
        (folder / "ensurepip").mkdir()
        (folder / "ensurepip" / "__init__.py").touch()
        (folder / "ensurepip" / "__main__.py").write_text(COPY_PIP)

    def calls(self):
        """Return what was called since the last time, a line each."""
        calls = self._calls.read_text().splitlines()
        self._calls.write_text("")
        return calls

    def set_service(self, state):
        """Set what systemctl says of the service."""
        self._state.write_text(f"{state}\n")

    def fail(self, *calls):
        """Let only these calls fail."""
        self._fail.write_text("".join(f"{call}\n" for call in calls))

    def kill(self, *calls):
        """Let only these calls kill the program that makes them."""
        self._kill.write_text("".join(f"{call}\n" for call in calls))

    def shell(self, command, typed=""):
        """Run a command there; with `typed`, in a terminal where a person answers."""
        layers = f"lowerdir=/etc,upperdir={self.folder}/etc,workdir={self.folder}/work"
        mounts = [
            f"mount -t overlay overlay -o {layers} /etc",
            f"mount --bind {self.folder}/opt /opt",
            f"mount --bind {self.folder}/lib /var/lib",
            f"mount --bind {self.folder}/local /usr/local/bin",
            f"mount --bind {self.folder}/net /sys/class/net",
            f"mount --bind {self.folder}/packages /usr/lib/python3/dist-packages",
            f"mount --bind {self.folder}/ensurepip $({FIND_STDLIB})/ensurepip",
        ]
        environment = os.environ | {
            "PATH": f"{self.folder}/bin:/usr/local/bin:{os.environ['PATH']}",
            "PIP_CONFIG_FILE": os.devnull,
            "PIP_NO_INDEX": "1",
            "PIP_FIND_LINKS": str(self.registry),
        }
        with _keyboard(typed) as keyboard:
            return subprocess.run(
                ["unshare", "--mount", "sh", "-ec", "\n".join([*mounts, command])],
                capture_output=True,
                text=True,
                check=False,
                timeout=DEADLINE_S,
                env=environment,
                stdin=keyboard,
                cwd=self.folder,
            )

    def install(self, *arguments, typed=""):
        """Run the installer there."""
        return self.shell(shlex.join([str(INSTALL), *map(str, arguments)]), typed)

    def files(self):
        """Return owner and path of all that exists where the installer writes, and the users."""
        found = self.shell(
            "find /opt /var/lib /etc /usr/local/bin -printf '%U %p\\n'; cat /etc/passwd /etc/group"
        )
        assert found.returncode == 0, found.stderr
        # Debian's user commands keep the previous version beside each file.
        return {
            line for line in found.stdout.splitlines() if not re.fullmatch(r"\d+ /etc/\w+-", line)
        }


@contextmanager
def _keyboard(typed):
    """Yield the input of a terminal in which `typed` was typed; if that is empty, there is no terminal."""
    if not typed:
        yield subprocess.DEVNULL
        return
    terminal, keyboard = os.openpty()
    try:
        os.write(terminal, typed.encode())
        yield keyboard
    finally:
        os.close(terminal)
        os.close(keyboard)


def make_wheel(folder, version, refuses="nothing", modules=(), requires=(), pins=""):
    """Write a wheel of a small flockmq, with the files that the real one has for the installer.

    Args:
        folder: Where to write it.
        version: Its version.
        refuses: The argument with which its command fails.
        modules: The names of additional, empty files.
        requires: Its dependencies, which may belong to the extra `camera`.
        pins: Its constraints.txt; None leaves that file out.
    """
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    shared = project["tool"]["hatch"]["build"]["targets"]["wheel"]["shared-data"]
    data = f"flockmq-{version}.data/data"
    files = {
        "flockmq_small.py": SMALL.format(version=version, refuses=refuses),
        f"flockmq-{version}.dist-info/entry_points.txt": "[console_scripts]\nflockmq = flockmq_small:main\n",
        **dict.fromkeys(modules, ""),
    }
    pins_path = shared.pop("constraints.txt")
    if pins is not None:
        files[f"{data}/{pins_path}"] = pins
    needs = "".join(f"Requires-Dist: {each}\n" for each in requires)
    path = write_wheel(folder, "flockmq", version, files, f"Provides-Extra: camera\n{needs}")
    with zipfile.ZipFile(path, "a") as wheel:
        for source, target in shared.items():
            for file in filter(Path.is_file, (ROOT / source).iterdir()):
                wheel.write(file, f"{data}/{target}/{file.name}")
    return path


def write_wheel(folder, name, version, files, metadata=""):
    """Write a wheel with these texts by their paths, and these additional lines of metadata."""
    info = f"{name}-{version}.dist-info"
    about = {
        f"{info}/METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n{metadata}",
        f"{info}/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
        f"{info}/RECORD": "",
    }
    path = folder / f"{name}-{version}-py3-none-any.whl"
    with zipfile.ZipFile(path, "w") as wheel:
        for file, text in (files | about).items():
            wheel.writestr(file, text)
    return path


def make_repository(folder, wheel, pins):
    """Write a git repository with this constraints.txt, whose build results in this wheel."""
    folder.mkdir()
    (folder / "constraints.txt").write_text(pins)
    (folder / "backend.py").write_text(BACKEND.format(wheel=wheel))
    (folder / "pyproject.toml").write_text(
        '[build-system]\nrequires = []\nbuild-backend = "backend"\nbackend-path = ["."]\n'
    )
    commit = "git -c user.name=test -c user.email=test@localhost commit -qm Start"
    subprocess.run(["sh", "-c", f"git init -q && git add . && {commit}"], cwd=folder, check=True)
    return folder
