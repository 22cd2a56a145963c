"""Lets commands work on the files of the installed service, from any folder.

A command's default paths are relative to the working folder. If that folder holds no device and the service is
installed, they refer to the service's folder instead. Only root and the service's user may enter it. Other users get a
warning, and the command uses the working folder.
"""

from __future__ import annotations

import contextlib
import grp
import os
import pwd
import sys
from pathlib import Path
from typing import Final

from flockmq_agent.contract.text.typed_values import exists

UNIT: Final = Path("/etc/systemd/system/flockmq.service")
"""The service that `deploy/pi/install` installs."""
FOLDER: Final = Path("/var/lib/flockmq")
GROUPS: Final = ("plugdev", "video")
"""The groups that the unit adds to those of its user."""
CONFIG: Final = Path("device.toml")
USERS: Final = Path("users")


def default_path(name: Path) -> Path:
    """Return the path of a device's file that the command line does not name."""
    if exists(name) or exists(CONFIG) or not (exists(UNIT) and exists(FOLDER)):
        return name
    if not os.access(FOLDER, os.X_OK):
        sys.stderr.write(
            f"flockmq: this command does not use the service's {FOLDER / name}; to use it, run the command with sudo\n"
        )
        return name
    sys.dont_write_bytecode = True  # root must leave no files beside the user's modules
    path = FOLDER / (_users_file() if name == USERS else name)
    sys.stderr.write(f"flockmq: this folder has no device.toml, so the command uses {path}\n")
    return path


def _users_file() -> Path:
    """Return the users file that the service's device.toml names, or else the usual one."""
    from flockmq_agent.core.config.device_config import load  # noqa: PLC0415 - the import takes 0.1 s

    users = load(FOLDER / CONFIG).users if exists(FOLDER / CONFIG) else None
    return Path(users.file) if users else USERS


def become_service_user(*paths: Path) -> None:
    """Continue in the service's folder and as its user, if all paths are absolute ones in that folder.

    New files then belong to the service, and checks see what the service sees.
    """
    if not (exists(UNIT) and os.access(FOLDER, os.X_OK)):
        return
    if not all(path.is_relative_to(FOLDER) for path in paths):
        return
    os.chdir(FOLDER)
    if os.geteuid() == 0:
        user = pwd.getpwuid(FOLDER.stat().st_uid)
        groups = os.getgrouplist(user.pw_name, user.pw_gid)
        for name in GROUPS:
            with contextlib.suppress(KeyError):
                groups.append(grp.getgrnam(name).gr_gid)
        os.setgroups(groups)
        os.setgid(user.pw_gid)
        os.setuid(user.pw_uid)
        os.environ["HOME"] = user.pw_dir
