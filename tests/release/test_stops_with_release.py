"""A stop or `go` from either release applies to the rovers of both, also across an upgrade and the way back."""

import contextlib
import re
import subprocess
import sys

import pytest

from tests.support.program import PROGRAM, device, member_toml, output_of, poll_until
from tests.support.releases import LAST, environment

pytestmark = pytest.mark.slow


class Rovers:
    """Runs rovers without agents, and the operator's commands, in either release."""

    def __init__(self, folder):
        self._folder = folder
        old = {"program": [sys.executable, "-P", "-m", "flockmq"]}
        old["env"] = environment(LAST, folder / "release")
        self._releases = {"old": old, "new": {"program": PROGRAM, "env": None}}
        (folder / "swarm").mkdir()
        (folder / "swarm" / "rover.toml").touch()
        output_of("fleet", "init", "town")
        for operator in "old", "new":
            output_of("fleet", "issue", operator, "--role", "operator")
        for name in "a", "b":
            output_of("fleet", "issue", name)

    @contextlib.contextmanager
    def running(self, name, release, *neighbours):
        """Yield a rover's plain port and its TLS port."""
        config = member_toml(self._folder, name, *neighbours)
        config.write_text(f'swarm = "swarm"\n{config.read_text()}')
        with device(config, cwd=self._folder, **self._releases[release]) as (_, *ports):
            yield ports

    def order(self, release, verb, ports):
        """Send an order, which all rovers must confirm."""
        program, env = self._releases[release].values()
        options = "-p", str(ports[1]), "--identity", f"identity-{release}", "--within", "60"
        done = subprocess.run(
            [*program, "swarm", verb, *options],
            env=env,
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, done.stdout + done.stderr


def expect(causes, *rovers):
    for port, _ in rovers:
        ask = "sub", "-p", port, "-C", 1, "local/flockmq/stop"
        poll_until(lambda ask=ask: re.findall(r'"(\w+)":', output_of(*ask)), causes.__eq__)


@pytest.fixture
def rovers(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return Rovers(tmp_path)


def test_orders_of_either_release_apply_to_both(rovers):
    with rovers.running("a", "old") as old, rovers.running("b", "new", ("a", old[1])) as new:
        expect(["start"], old, new)
        poll_until(lambda: output_of("status", "-p", new[0]), lambda text: "up: a" in text)
        rovers.order("new", "go", new)
        expect([], old, new)
        for stopper, lifter, at in (
            ("old", "new", old),
            ("new", "old", old),
            ("old", "old", new),
            ("new", "new", new),
        ):
            rovers.order(stopper, "stop", at)
            expect(["operator"], old, new)
            rovers.order(lifter, "go", at)
            expect([], old, new)


@pytest.mark.parametrize(("first", "second"), [("old", "new"), ("new", "old")])
def test_stored_stop_outlasts_a_change_of_release(rovers, first, second):
    with rovers.running("a", first) as rover:
        rovers.order(first, "stop", rover)
        expect(["operator"], rover)
    with rovers.running("a", second) as rover:
        expect(["operator"], rover)
        rovers.order(second, "go", rover)
        expect([], rover)
    with rovers.running("a", first) as rover:
        expect(["start"], rover)
