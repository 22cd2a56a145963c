"""The files that from-mosquitto.md and load-balancers.md of docs/features print are valid."""

import shutil
import subprocess
import tomllib

import pytest

from flockmq_agent.core.config.device_config import load
from flockmq_broker.security.users.users_file import parse_users
from tests.project.docs.pages import blocks

BLOCKS = blocks("docs/features/from-mosquitto.md") + blocks("docs/features/load-balancers.md")


def block(start):
    (text,) = (text for _, text in BLOCKS if text.startswith(start))
    return text


def test_configurations_and_acl_are_read():
    tables = [tomllib.loads(text) for language, text in BLOCKS if language == "toml"]
    first, behind_proxy = (load({"device": "house", **each}) for each in tables)
    assert first.users is not None
    assert behind_proxy.broker.proxies
    assert parse_users(block("[acl]"), "the page").acl.users == [None, "homeassistant", "anna"]


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("haproxy") is None, reason="haproxy is not installed")
def test_haproxy_accepts_its_configuration(tmp_path):
    (tmp_path / "haproxy.cfg").write_text(block("defaults"))
    subprocess.run(["haproxy", "-c", "-q", "-f", tmp_path / "haproxy.cfg"], check=True)
