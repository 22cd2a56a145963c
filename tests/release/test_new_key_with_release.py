"""An operator's stop outlasts a change of key, also on devices of the last release."""

import json
import shutil
import sys

import pytest

from tests.support.program import device, member_toml, output_of, poll_until
from tests.support.releases import LAST, environment


@pytest.mark.slow
def test_stop_reaches_a_new_device_of_the_release_through_another_one(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    old = {"program": [sys.executable, "-P", "-m", "flockmq"], "cwd": tmp_path}
    old["env"] = environment(LAST, tmp_path / "release")
    output_of("fleet", "init", "town")
    output_of("fleet", "issue", "desk", "--role", "operator")
    shutil.copytree("identity-desk", "laptop")
    for name in "a", "b":
        output_of("fleet", "issue", name)
    with device(member_toml(tmp_path, "a"), **old) as (_, plain, secured):

        def wait_for(port, settings):
            show = "setting", "show", "-p", port, "--json"
            poll_until(lambda: json.loads(output_of(*show)), settings.__eq__)

        output_of(
            "setting", "set", "flockmq-stop", "true", "-p", secured, "--identity", "identity-desk"
        )
        wait_for(plain, {"flockmq-stop": True})
        output_of("setting", "set", "speed", "1", "-p", secured, "--identity", "laptop")
        with device(member_toml(tmp_path, "b", ("a", secured)), **old) as (_, at_b, _):
            wait_for(at_b, {"flockmq-stop": True, "speed": 1})
