"""A small file system of its own, which tests fill up or make read-only, as happens to the disks of devices.

It is mounted in a mount namespace, which ends with the test. `command` is the start of a command that sees it.
"""

import contextlib
import os
import subprocess

import pytest

SIZE = "size=3m,nr_inodes=100"
AS_ROOT = [] if os.geteuid() == 0 else ["--map-root-user"]
REMOUNT = "mount --options-mode ignore -o remount"
"""Without the present options, whose user id is not valid in a user namespace."""


class SmallDisk:
    """A mounted file system."""

    def __init__(self, path, holder):
        self.path = path
        user = [] if os.geteuid() == 0 else ["--user", "--preserve-credentials"]
        self.command = ["nsenter", "--target", str(holder), "--mount", *user, "--"]

    def run(self, script):
        """Run a shell script in its folder."""
        command = [*self.command, "sh", "-ec", f"cd {self.path}; {script}"]
        return subprocess.run(command, check=True, capture_output=True, text=True).stdout

    def spoil(self, how):
        """Let it take nothing more."""
        match how:
            case "full":
                self.run("cat /dev/zero > other 2> /dev/null || true")
            case "no inodes":
                self.run("mkdir others; for n in $(seq 100); do true > others/$n || break; done")
            case "read-only":
                # While files are open for writing, only another mount of the same files can be read-only.
                again = f"mount --bind {self.path} {self.path} && {REMOUNT},bind,ro {self.path}"
                self.run(f"cd /; {REMOUNT},ro {self.path} 2> /dev/null || {{ {again}; }}")

    def mend(self):
        """Let it take files again."""
        self.run(f"cd /; {REMOUNT},rw {self.path}; rm -rf {self.path}/other*")


@contextlib.contextmanager
def small_disk(path):
    """Mount a file system at a path; skips the test where that is not allowed."""
    path.mkdir()
    mount = f"mount -t tmpfs -o {SIZE} tmpfs {path} && echo mounted && exec sleep infinity"
    command = ["unshare", "--mount", *AS_ROOT, "sh", "-c", mount]
    with subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True
    ) as holder:
        try:
            if holder.stdout.readline() != "mounted\n":
                pytest.skip("this machine does not let tests mount a file system")
            yield SmallDisk(path, holder.pid)
        finally:
            holder.terminate()
