"""The steps of `deploy/pi/install` that need flockmq's own code. They run as the service's user, in its folder.

    enrol                   stores the identity that `accept_invitation.py` has received, from standard input
    opencv [NEW]            prints pip's requirement for OpenCV if device.toml or the swarm's folder NEW has a camera
    check NEW INSTALLED     checks device.toml with the swarm's folder NEW, and writes device.toml.next, which names the
                            folder INSTALLED. Prints the agent's arguments: the device's name and its MQTT port.
                            With --force at the end, the settings need not fit the model that the device has
    watchdog                prints the arguments of the agent's watchdog, if the settings ask for one
    signs                   prints the signs that the running rover works: its heartbeats and results
    trial SIGNS             waits until the restarted rover shows these signs again, and says if it may not move

A step that fails prints the reason, and exits with status 1, or with 3 if the invitation is unusable.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import re
import sys
import time
from importlib import metadata
from importlib.machinery import PathFinder
from pathlib import Path
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq.cli.apps.swarm.folder import control_warning
from flockmq.cli.board.update_trial import (
    SignsOfWork,
    signs_in,
    wait_for_signs,
)
from flockmq.cli.commands.doctor.device_toml import check_device_toml
from flockmq.cli.commands.doctor.stored_model import check_stored_model
from flockmq.cli.commands.fleet.enroll import store_answer
from flockmq.cli.commands.fleet.own_device import IDENTITY
from flockmq.cli.service.service_files import CONFIG
from flockmq_agent.contract.errors import AgentError, ConfigError
from flockmq_agent.core.config.default_ports import without_replaced_tables
from flockmq_agent.core.config.device_config import load
from flockmq_agent.core.config.file import BYTES_MAX, read_table
from flockmq_agent.core.config.short_forms import is_camera
from flockmq_agent.core.config.swarm_folder import SETTINGS, merge_swarm
from flockmq_agent.core.reports.activity import FILE, FRESH_S, read_activity
from flockmq_broker.api.errors import EnrolmentFailed, FlockmqError
from flockmq_broker.api.runtime import read_text, write_file
from flockmq_broker.api.security import KEY_FILE, EnrolmentAnswer

if TYPE_CHECKING:
    from flockmq.cli.commands.doctor.finding import Finding

NEXT_CONFIG: Final = Path("device.toml.next")
REAL_HARDWARE: Final = "real_hardware"
WITHHELD: Final = (
    "the rover does not move until `flockmq swarm go`, so its agent has not been tried with results"
)


class Accepted(msgspec.Struct, frozen=True):
    """What `accept_invitation.py` saves."""

    key: str
    answer: EnrolmentAnswer


def enrol(saved: bytes) -> None:
    """Write the identity and device.toml of an accepted invitation, unless the board has another identity by now."""
    accepted = msgspec.json.decode(saved, type=Accepted)
    key, stored = accepted.key.encode(), IDENTITY / KEY_FILE
    if stored.exists() and stored.read_bytes() != key:
        sys.stderr.write(
            f"flockmq: the invitation for {accepted.answer.name} is discarded, since this board already has an "
            "identity\n"
        )
        return
    store_answer(accepted.answer, key, IDENTITY, CONFIG, needs_device=True)


def opencv_requirement(new: str = "") -> str:
    """Return pip's requirement for OpenCV if the settings have a camera or other pictures, or else an empty string.

    Raises:
        ConfigError: The settings are invalid.
    """
    if new:
        _write_next_config(new)
    config = load(NEXT_CONFIG if new else CONFIG)
    has_camera = any(map(is_camera, config.sensors))
    if not has_camera and not (config.model and config.model.takes_pictures):
        return ""
    requirements = metadata.requires("flockmq") or ()
    return next(line.partition(";")[0] for line in requirements if line.startswith("opencv"))


def _write_next_config(folder: str) -> None:
    """Copy device.toml to NEXT_CONFIG, with this folder as its swarm."""
    text = read_text(CONFIG, "the configuration", bytes_max=BYTES_MAX)
    if "swarm" in read_table(CONFIG, prepare=without_replaced_tables):
        text = re.sub(r"(?m)^[ \t]*swarm[ \t]*=.*\n?", "", text, count=1)
    write_file(NEXT_CONFIG, f"swarm = {json.dumps(folder)}\n{text}".encode())


def check(new: str, installed: str, *, force: bool = False) -> str:
    """Check the device with a new swarm folder, write NEXT_CONFIG, and return the agent's arguments.

    Raises:
        ConfigError: The device would not start.
    """
    own = read_table(CONFIG, prepare=without_replaced_tables)
    _write_next_config(new)
    findings = check_device_toml(NEXT_CONFIG, with_running_problems=False)
    problems = [finding for finding in findings if finding.state == "missing"]
    is_only_mismatch = bool(problems) and problems == _model_findings()
    if problems and not (force and is_only_mismatch):
        NEXT_CONFIG.unlink()
        lines = "\n".join(f"{problem.what}; {problem.advice}".rstrip("; ") for problem in problems)
        if is_only_mismatch:
            lines += (
                "\nIf this configuration is for a version that you will publish next, add --force"
            )
        raise ConfigError(lines.replace(NEXT_CONFIG.name, str(CONFIG.absolute())))
    config = load(NEXT_CONFIG)
    for key, (ours, theirs) in merge_swarm(own, Path(new)).overridden.items():
        sys.stderr.write(
            f"flockmq: {SETTINGS} has {key} = {theirs!r}, but this board keeps {ours!r} from {CONFIG.absolute()}\n"
        )
    if _pretends(Path(new)):
        sys.stderr.write(
            f"flockmq: the folder has no {REAL_HARDWARE}.py, so this rover simulates its motors and sensors\n"
        )
    if warning := control_warning(Path(new)):
        sys.stderr.write(f"flockmq: {warning}\n")
    _write_next_config(installed)
    return f"{config.device} {(config.amqtt and config.amqtt.port) or config.broker.port}"


def _pretends(folder: Path) -> bool:
    """Return whether a folder's agent looks for real hardware, as the template's does, and will find none."""
    agent = folder / "agent.py"
    search = (
        rf'find_spec\("{REAL_HARDWARE}"\)|from rover_control import .*\brun\b|rover_control\.run\b'
    )
    seeks = agent.is_file() and re.search(search.encode(), agent.read_bytes()) is not None
    return seeks and PathFinder.find_spec(REAL_HARDWARE, [str(folder)]) is None


def _model_findings() -> list[Finding]:
    """Return whether NEXT_CONFIG fits each stored version of the model."""
    try:
        config = load(NEXT_CONFIG)
    except ConfigError:
        return []
    return check_stored_model(config, config.model) if config.model else []


def watchdog_arguments() -> str:
    """Return the times for `watchdog.py`, or an empty string if the agent runs without it."""
    agent = load(CONFIG).agent
    return f"{agent.restart_after_s} {agent.start_s}" if agent.restart_after_s else ""


def current_signs() -> SignsOfWork:
    """Return the signs of work of the running rover.

    Raises:
        AgentError: The device has recorded nothing lately.
    """
    activity = read_activity(FILE)
    if activity and time.monotonic() - activity.at_s < FRESH_S:
        return signs_in(activity)
    raise AgentError("the device has recorded no activity lately")


def run_trial(before: SignsOfWork) -> str:
    """Return what the restarted rover lacks, or an empty string."""
    agent = load(CONFIG).agent
    if (
        agent.restart_after_s and not before.agents
    ):  # the watchdog would restart a silent agent for ever
        required = "agent.py, although [agent] has restart_after_s"
        before = msgspec.structs.replace(before, agents=(required,))
    return asyncio.run(wait_for_signs(before, agent.start_s, FILE))


def main() -> None:
    """Run the step that the command line names."""
    try:
        match sys.argv[1:]:
            case ["enrol"]:
                enrol(sys.stdin.buffer.read())
            case ["opencv", *folder]:
                sys.stdout.write(opencv_requirement(*folder))
            case ["check", new, installed, *options]:
                with contextlib.redirect_stdout(sys.stderr):  # the user's modules may print
                    arguments = check(new, installed, force="--force" in options)
                sys.stdout.write(f"{arguments}\n")
            case ["watchdog"]:
                sys.stdout.write(watchdog_arguments())
            case ["signs"]:
                sys.stdout.buffer.write(msgspec.json.encode(current_signs()))
            case ["trial", signs]:
                if missing := run_trial(msgspec.json.decode(signs, type=SignsOfWork)):
                    sys.exit(missing)
                if (activity := read_activity(FILE)) and activity.is_withheld:
                    sys.stdout.write(WITHHELD)
            case _:
                sys.exit(__doc__)
    except EnrolmentFailed as error:
        sys.stderr.write(f"flockmq: {error}\n")
        sys.exit(3)
    except (AgentError, FlockmqError) as error:
        sys.exit(f"flockmq: {error}")


if __name__ == "__main__":
    main()
