"""`--json` prints one document on standard output, whatever else the command has to tell."""

import json
import shutil

import pytest

from tests.support.paths import DATA
from tests.support.program import assert_one_line

MODEL = DATA / "models" / "dense.tflite"


@pytest.fixture
def document(tmp_path, monkeypatch, call):
    """Returns the document that a command prints in the folder of the test."""
    monkeypatch.chdir(tmp_path)

    def document(*arguments, code=0, **options):
        result = call(*arguments, "--json", **options)
        assert result.code == code, result.err
        assert result.out.count("\n") == 1
        return json.loads(result.out)

    return document


def test_users_are_listed(document, call, quick_hashes):
    call("user", "add", "anna", "--role", "viewer", given="correct horse\n")
    assert document("user", "list") == {"users": [{"name": "anna", "role": "viewer"}]}


def test_members_are_listed_and_invited(document, call):
    call("fleet", "init", "town")
    call("fleet", "issue", "lot-1")
    found = document("fleet", "list")
    (member,) = found["members"]
    assert (found["fleet"], member["name"], member["role"]) == ("town", "lot-1", "device")
    assert member["expires_ms"] > 0
    options = ("--listen", "127.0.0.1", "--port", "0", "--minutes", "0.01")
    invited = document("fleet", "invite", "lot-2", *options, code=2)
    assert invited["code"].count("-") > 4
    assert invited["at"][0].startswith("127.0.0.1:")


def test_findings_have_the_same_exit_status(document):
    findings = document("doctor", "--config", "none.toml", code=1)["findings"]
    assert {"ok", "missing"} <= {finding["state"] for finding in findings}
    assert "none.toml" in findings[-1]["what"]


def test_model_is_packed_and_verified(document, call, tmp_path):
    shutil.copy(MODEL, tmp_path)
    options = ("--name", "occupancy", "--version", "1", "--task", "a test")
    packed = document("model", "pack", "dense.tflite", *options)
    assert (packed["folder"], packed["files"][0]["kind"]) == ("occupancy-1", "tflite")
    assert packed["files"][0]["size_bytes"] == MODEL.stat().st_size
    assert document("model", "verify", "occupancy-1") == {
        "name": "occupancy", "version": "1", "published": None,
    }  # fmt: skip
    failed = call("model", "verify", "nowhere", "--json")
    assert_one_line(failed, "nowhere")
    assert failed.out == ""
