"""The files in a source distribution."""

import ast
import re
import subprocess
import sys
import tomllib
from itertools import chain

import pytest

from tests.support.paths import ROOT

NOT_DISTRIBUTED = {".ci", ".gitattributes", ".github", ".gitignore"}


@pytest.mark.skipif(not (ROOT / ".git").exists(), reason="needs a git checkout")
def test_source_distribution_contains_all_tracked_files():
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    included = project["tool"]["hatch"]["build"]["targets"]["sdist"]["include"]
    kept = subprocess.check_output(["git", "ls-files"], cwd=ROOT, text=True).splitlines()
    top = {path.partition("/")[0] for path in kept} - NOT_DISTRIBUTED
    assert sorted(included) == sorted(f"/{name}" for name in top)


NAMED_OTHERWISE = {
    "cv2": "opencv-python-headless",
    "google": "protobuf",
    "grpc": "grpcio",
    "nats": "nats-py",
    "paho": "paho-mqtt",
    "sumo": "eclipse-sumo",
    "yaml": "pyyaml",
    "zenoh": "eclipse-zenoh",
}
"""Packages whose modules have another name."""
FROM_ELSEWHERE = {
    "_pytest": "is part of pytest",
    "picamera2": "is a package of Raspberry Pi OS",
    "pip": "is in each virtual environment",
    **dict.fromkeys(("libcst", "mutmut"), "is installed for tools/mutate.py; see tests/README.md"),
    **dict.fromkeys(
        (
            "rclpy",
            "geometry_msgs",
            "sensor_msgs",
            "std_msgs",
            "tf2_msgs",
            "vision_msgs",
            "visualization_msgs",
        ),
        "is installed by tools/check_ros2.sh",
    ),
    "tritonclient": "is installed by tools/check_tritonclient.sh",
    **dict.fromkeys(("pandas", "skl2onnx", "sklearn"), "is installed by tools/check_sklearn.sh"),
}


PERHAPS_IMPORTED = re.compile(
    r"^ *(?:import (\w+)|from (\w+)[\w.]* import\b)|import_module\(\s*\"(\w+)", re.MULTILINE
)
"""Also finds imports in strings, but takes a hundredth of the time of `imported_packages`."""


def imported_packages(text):
    """Return the top-level names that a module imports, by `import` or by `import_module` with a constant."""
    for node in ast.walk(ast.parse(text)):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            yield node.module
        elif isinstance(node, ast.Call) and "import_module" in ast.unparse(node.func):
            yield from (each.value for each in node.args if isinstance(each, ast.Constant))


def test_every_imported_package_is_declared():
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    extras = project["optional-dependencies"].values()
    declared = {
        re.match(r"[\w-]+", each)[0].lower() for each in chain(project["dependencies"], *extras)
    }
    ours = {
        "flockmq",
        "flockmq_agent",
        "flockmq_broker",
        "agent",
        "broker",
        "examples",
        "deploy",
        "flockmq_ros",
        "rover_control",
        "sim",
        "bench",
        "tools",
        "tests",
    }
    ours |= {path.stem for path in (ROOT / "tests").rglob("*.py")}
    known = declared | ours | sys.stdlib_module_names | FROM_ELSEWHERE.keys()
    known |= {name for name, package in NAMED_OTHERWISE.items() if package in declared}
    known |= {package.replace("-", "_") for package in declared}
    missing = {}
    for top in ("agent", "broker", "flockmq", "sim", "bench", "tools", "tests"):
        for path in (ROOT / top).rglob("*.py"):
            text = path.read_text()
            unknown = {max(names) for names in PERHAPS_IMPORTED.findall(text)} - known
            if unknown:
                for name in unknown & {name.partition(".")[0] for name in imported_packages(text)}:
                    missing[name] = str(path.relative_to(ROOT))
    assert not missing, "add them to pyproject.toml"


@pytest.mark.parametrize("package", ["aiomqtt", "paho-mqtt"])
def test_agent_image_has_the_tested_mqtt_clients(package):
    (pin,) = re.findall(rf"(?m)^{package}==\S+", (ROOT / "constraints.txt").read_text())
    assert pin in (ROOT / "deploy/swarm/Dockerfile").read_text().split()
