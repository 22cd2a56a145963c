"""Implements `flockmq swarm new`, which copies `deploy/swarm` with another site and number of rovers.

The template has no placeholders, since it is a working swarm itself. The lines of its Compose file that list the five
rovers are therefore found by their form, and written anew.
"""

from __future__ import annotations

import json
import re
import sysconfig
from importlib import metadata
from pathlib import Path
from typing import TYPE_CHECKING, Final
from urllib.parse import unquote, urlsplit

from flockmq.cli.apps.swarm.folder import AGENT, COMPOSE, REQUIREMENTS
from flockmq.cli.apps.swarm.layout import AMQTT_PORT, PAGE_PORT, SITE, dials, name_rovers, sides
from flockmq.cli.apps.swarm.models import CASES
from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.core.config.swarm_folder import SETTINGS
from flockmq_agent.core.config.tables.types import ID_WORDS
from flockmq_broker.api.topics import is_id

if TYPE_CHECKING:
    from collections.abc import Sequence

FILES: Final = (
    "README.md", AGENT, "hardware.py", REQUIREMENTS, "requirements-board.txt", SETTINGS,
    "drive-1.tflite", "drive-2.tflite", CASES, "test_swarm.py", "pytest.ini", COMPOSE, "Dockerfile",
    ".dockerignore", ".env",
)  # fmt: skip
"""The template's files. They are named one by one, since running it leaves others in its folder."""
_SOURCE: Final = Path(__file__).resolve().parents[4]
"""The top of the clone, if flockmq runs from one."""


def find_template() -> Path:
    """Return `deploy/swarm` of the clone from which flockmq runs, or else the copy that a wheel has installed.

    Raises:
        ConfigError: There is neither.
    """
    installed, for_user = (
        Path(sysconfig.get_path("data", scheme), "share", "flockmq", "swarm")
        for scheme in (sysconfig.get_default_scheme(), "posix_user")
    )
    for folder in (_SOURCE / "deploy" / "swarm", installed, for_user):
        if (folder / SETTINGS).is_file():
            return folder
    raise ConfigError(f"the swarm's files are not in {installed}; install flockmq again")


def find_clone() -> Path | None:
    """Return the clone from which flockmq runs or was installed, if it still exists."""
    folders = [_SOURCE]
    for distribution in metadata.distributions(name="flockmq"):
        origin = json.loads(distribution.read_text("direct_url.json") or "{}")
        if (url := urlsplit(origin.get("url", ""))).scheme == "file":
            folders.append(Path(unquote(url.path)))
    return next((folder for folder in folders if (folder / "deploy" / "swarm").is_dir()), None)


def create_swarm(folder: Path, site: str, devices: int) -> None:
    """Write a swarm into a folder, which may exist if it has none of the swarm's files.

    Raises:
        ConfigError: An argument is invalid, or a file exists or cannot be written. No new file remains then.
    """
    if not is_id(site):
        raise ConfigError(f"--site {site!r} must be {ID_WORDS}")
    template = find_template()
    contents = {name: (template / name).read_bytes() for name in FILES}
    contents[COMPOSE] = _with_rovers(contents[COMPOSE].decode(), name_rovers(devices)).encode()
    clone = json.dumps(str(find_clone() or ""), ensure_ascii=False).replace("$", "$$")
    for name, old, new in (
        (SETTINGS, f'site = "{SITE}"', f'site = "{site}"'),
        ("README.md", f"/v1/{SITE}/", f"/v1/{site}/"),
        (".env", '"../.."', clone),
    ):
        contents[name] = contents[name].replace(old.encode(), new.encode())
    _write_all_or_none(folder, contents)


def _write_all_or_none(folder: Path, contents: dict[str, bytes]) -> None:
    created: list[Path] = []
    try:
        folder.mkdir(parents=True, exist_ok=True)
        for name, content in contents.items():
            with (folder / name).open("xb") as file:
                created.append(folder / name)
                file.write(content)
    except OSError as error:
        for path in created:
            path.unlink()
        problem = f"cannot be written: {error.strerror}"
        if isinstance(error, FileExistsError):
            problem = "already exists, so nothing was written"
        raise ConfigError(f"{error.filename or folder} {problem}; choose another folder") from None


def _with_rovers(compose: str, rovers: Sequence[str]) -> str:
    """Return the template's Compose file for these rovers."""
    west, east = sides(rovers)
    networks = dict.fromkeys(west, "west") | dict.fromkeys(east, "east") | {west[-1]: "west, east"}
    numbered = list(enumerate(rovers))
    lines_by_pattern = {
        r"  r\d: \{<<.*": [
            f"  {rover}: {{<<: *device, command: [{', '.join((rover, *neighbours))}], networks: [{networks[rover]}], "
            f'volumes: [*folder, *sockets, "{rover}:/var/lib/flockmq"]}}'
            for rover, neighbours in dials(rovers).items()
        ],
        r"  agent-[2-5]: .*": [
            f"  agent-{index + 1}: {{<<: *agent, command: [{rover}]}}"
            for index, rover in numbered[1:]
        ],
        r" +\d+=/run/amqtt/.*": [
            f"      {AMQTT_PORT + index}=/run/amqtt/{rover} {PAGE_PORT + index}={rover}:8080"
            for index, rover in numbered
        ],
        r" +- r\d:/members/.*": [f"      - {rover}:/members/{rover}" for rover in rovers],
        r"  r\d: \{\}": [f"  {rover}: {{}}" for rover in rovers],
    }
    for pattern, lines in lines_by_pattern.items():
        compose = re.sub(rf"(?m)(^{pattern}\n)+", "".join(f"{line}\n" for line in lines), compose)
    for port in (AMQTT_PORT, PAGE_PORT):
        compose = re.sub(rf"{port}-\d+", f"{port}-{port + len(rovers) - 1}", compose)
    return compose
