"""The commands `flockmq model`, with a fleet that has identities and a device in a process of its own."""

import json
import os
import re
import shutil
import stat

import pytest

from flockmq.cli.commands.model import show as model_show
from flockmq.cli.output.runtime_output import without_info_lines
from flockmq_agent.core.signed_documents.retained import FleetSnapshot
from flockmq_agent.models.manifest import encode_manifest
from flockmq_agent.models.rollout.acceptance import manifest_digest
from flockmq_broker.security.signing.model_envelope import write_envelope
from tests.agent.models.manifests import STAGES, manifest
from tests.support.paths import ROOT
from tests.support.ports import closed_port
from tests.support.program import (
    assert_one_line,
    device,
    flockmq,
    member_toml,
    output_of,
    poll_until,
    report,
)

DATA = ROOT / "tests" / "data" / "models"
PORT = "a port where nobody listens"
PACK = ("--version", "1", "--task", "a test", "-o")


@pytest.fixture
def here(tmp_path, monkeypatch, call):
    monkeypatch.chdir(tmp_path)
    for name in ("dense", "dense_other"):
        shutil.copy(DATA / f"{name}.tflite", tmp_path)
    return tmp_path


def packed(call, name="occupancy", version="1", file="dense.tflite", **options):
    """Make a package with the command."""
    more = [text for key, value in options.items() for text in (f"--{key}", value)]
    arguments = (
        "--name",
        name,
        "--version",
        version,
        "--task",
        "a test",
        "-o",
        f"models/{name}-{version}",
    )
    code, out, err = call("model", "pack", file, *arguments, *more)
    assert code == 0, err
    return out


def test_version_is_packed_and_verified(here, call):
    out = packed(call)
    assert "tflite: " in out
    assert "input x: (1, 4) float32" in out
    package = json.loads((here / "models" / "occupancy-1" / "package.json").read_bytes())
    assert package["draft"]["inputs"][0]["shape"] == [1, 4]
    code, out, _ = call("model", "verify", "models/occupancy-1")
    assert code == 0
    assert "tflite: digest correct, the sample's output is off by 0; " in out
    code, _, err = call("model", "verify", "models/occupancy-1", "--identity", "identity")
    assert (code, err) == (
        0,
        "flockmq: only the package is checked; add --host to check the fleet\n",
    )


@pytest.mark.slow
def test_version_may_replace_another_in_its_folder(here, call):
    """As in release 0.1.0. A rollback loses the files, so a line says that."""
    warning = "models held version 1 of x, which is now overwritten, so a rollback cannot"
    for version, warns in (("1", False), ("1", False), ("2", True)):
        described = ("--name", "x", "--version", version, "--task", "a test", "-o", "models")
        code, out, _ = call("model", "pack", "dense.tflite", *described)
        assert (code, warning in out) == (0, warns)


@pytest.mark.slow
def test_version_is_packed_and_verified_in_stages(here, call):
    shutil.copy(DATA / "detector.tflite", here)
    code, out, _ = call("model", "cuts", "detector.tflite")
    assert code == 0
    assert "likeness" in out
    assert "suggested: --cut likeness" in out
    code, out, _ = call("model", "cuts", "detector.tflite", "--json")
    assert [cut["tensor"] for cut in json.loads(out)["cuts"]] == ["means", "likeness", "scores"]
    options = ("--cut", "means", "--stage", "see:sensor", "--stage", "tell:gpu:memory=200")
    code, out, err = call("model", "pack", "detector.tflite", "--name", "x", *PACK, "x", *options)
    assert code == 0, err
    assert re.search(r"stage see: tflite [\d,]+ bytes, takes .* float32; needs the sensor\n", out)
    assert "needs a GPU, 200 MB of memory" in out
    assert "together the stages give exactly the result of the whole model" in out
    code, out, _ = call("model", "verify", "x")
    assert code == 0
    assert "stage tell, tflite: digest correct, the sample's output is off by 0" in out


@pytest.mark.long
def test_startup_messages_of_the_runtime_are_hidden(here, call):
    packed(call)
    again = ("--name", "occupancy", *PACK, "again")
    for command in (("pack", "dense.tflite", *again), ("verify", "models/occupancy-1")):
        told = flockmq("model", *command)
        assert (told.code, told.err) == (0, "")


def test_errors_of_the_runtime_are_shown(capfd):
    with without_info_lines():
        os.write(2, b"INFO: Created a delegate.\nERROR: no such operator\n")
    assert capfd.readouterr().err == "ERROR: no such operator\n"


def test_changed_version_fails_verification(here, call):
    packed(call)
    folder = here / "models" / "occupancy-1"
    file = folder / "occupancy.tflite"
    right = file.read_bytes()
    file.write_bytes(right[:-1])
    assert_one_line(call("model", "verify", folder), "has changed since it was packed")
    file.unlink()
    assert_one_line(call("model", "verify", folder), "which is missing")
    file.write_bytes(right)
    written = json.loads((folder / "package.json").read_bytes())
    written["draft"]["sample"]["expected"][0] += 1
    (folder / "package.json").write_text(json.dumps(written))
    status, out, _ = call("model", "verify", folder)
    assert status == 0
    assert "the sample's output is off by 1, as it may be on another processor" in " ".join(
        out.split()
    )
    written["draft"]["inputs"][0]["shape"] = [4, 1]
    (folder / "package.json").write_text(json.dumps(written))
    assert_one_line(
        call("model", "verify", folder), r"the model takes \(1, 4\), but its manifest says \(4, 1\)"
    )


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        (("pack", "nowhere.tflite", "--name", "x", *PACK, "o"), "nowhere.tflite cannot be read: No such file"),
        (("pack", "noise.tflite", "--name", "x", *PACK, "o"), "noise.tflite is not a TFLite file; as an ONNX"),
        (("pack", "cut.tflite", "--name", "x", *PACK, "o"), "cut.tflite: does not load"),
        (("pack", "dense.tflite", "--name", "X", *PACK, "o"), "--name X is not a valid id"),
        (("pack", "dense.tflite", "dense.tflite", "--name", "x", *PACK, "o"), "are both tflite"),
        (("pack", "dense.tflite", "--name", "x", *PACK, "o", "--cut", "h"), "has no tensor h;"),
        (("pack", "dense.tflite", "--name", "x", *PACK, "o", "--stage", "a"), "--stage needs --cut"),
        (("pack", "dense.tflite", "--name", "x", *PACK, "o", "--cut", "h", "--stage", "a:tpu"), "'tpu', which is unk"),
        (("cuts", "noise.tflite"), "noise.tflite is not a TFLite file; as an ONNX"),
        (("verify", "nowhere"), "nowhere/package.json cannot be read"),
        (("publish", "nowhere"), "nowhere/package.json cannot be read"),
        (("publish", "forecaster-1", "-p", PORT), "no MQTT broker answers"),
        (("rollback", "x", "-p", PORT), "a rollback needs --identity"),
        (("list", "-p", PORT), "no MQTT broker answers"),
        (("status", "-p", PORT), "no MQTT broker answers"),
        (("status", "-p", PORT, "--password-file", "x"), "add --user"),
        (("key", "--identity", "nowhere"), "nowhere is not the identity folder of an operator"),
    ],
)  # fmt: skip
def test_error_is_reported_in_one_line(here, call, arguments, reason):
    (here / "noise.tflite").write_bytes(b"noise" * 99)
    (here / "cut.tflite").write_bytes((here / "dense.tflite").read_bytes()[:-300])
    with closed_port() as port:
        told = call("model", *(port if each is PORT else each for each in arguments))
    assert_one_line(told, reason)


def with_two_versions(here, call):
    """Create a fleet of lot-1 and an operator with two versions. Return the configuration of lot-1."""
    for arguments in (
        ("init", "town"),
        ("issue", "lot-1"),
        ("issue", "desk", "--role", "operator"),
    ):
        assert call("fleet", *arguments)[0] == 0
    packed(call)
    packed(call, version="2", file="dense_other.tflite", high="2")
    return member_toml(here, "lot-1")


def test_version_is_published_replaced_and_rolled_back(here, call):
    """Also rotates the key, and checks that a device or a foreign operator cannot publish."""
    config = with_two_versions(here, call)
    with config.open("a") as file:
        file.write(
            '[model]\nname = "occupancy"\ndirectory = "models"\noptions = { junction = "j-1-1" }\n'
        )
    with device(config, cwd=here) as (_, plain, secured):
        desk = ("-p", secured, "--identity", "identity-desk")
        assert "no models" in output_of("model", "list", *desk)
        said = output_of("model", "publish", "models/occupancy-1", *desk, "--days", "30")
        assert said == "occupancy version 1 is current at site town, counter 1, for 30 days\n"
        until_running("1", plain)
        assert_one_line(
            call("model", "rollback", "occupancy", *desk),
            "occupancy has no usable version older than 1; .* known versions: 1",
        )
        assert "published as version 1, counter 1; signed by operator desk" in output_of(
            "model", "verify", "models/occupancy-1", *desk
        )
        assert_one_line(
            call("model", "verify", "models/occupancy-2", *desk),
            "the published version, which is 1",
        )

        assert "nothing was published, since" in output_of(
            "model", "publish", "models/occupancy-2", "--first", *desk
        )
        assert_one_line(
            call("model", "publish", "models/occupancy-2", "--after", "7", *desk),
            "not the current counter of occupancy, since version 1 has counter 1",
        )
        known = ("--after", "1", "--json")
        said = json.loads(output_of("model", "publish", "models/occupancy-2", *desk, *known))
        assert (said["version"], said["counter"], said["running"]) == ("2", 2, None)
        until_running("2", plain)
        number = output_of("model", "key", "--identity", "identity-desk")
        assert output_of("model", "key", "--rotate", "--identity", "identity-desk") != number
        said = output_of("model", "rollback", "occupancy", *desk)
        assert "occupancy version 1 is current at site town, counter 3" in said
        until_running("1", plain)
        past = output_of("model", "history", "occupancy", *desk).splitlines()[1:]
        assert [line.split()[1:4] for line in past] == [
            ["1", "1", "desk"],
            ["2", "2", "desk"],
            ["3", "1", "desk"],
        ]
        assert "did not know" not in "".join(past)
        listed = output_of("model", "list", *desk)
        assert all(text in listed for text in ("occupancy", "1", "3", "operator desk", "365 days"))
        assert_one_line(
            call("model", "rollback", "occupancy", "--to", "9", *desk),
            "there is no earlier version 9 of occupancy; known versions: 1, 2",
        )

        told = call("model", "publish", "models/occupancy-2", "-p", plain)
        assert_one_line(told, "nothing was published: lot-1 refuses the version: unsigned")
        told = call("model", "publish", "models/occupancy-2", "-p", plain, "--no-upload")
        assert_one_line(told, "refused the version")
        told = call(
            "model", "publish", "models/occupancy-2", "-p", secured, "--identity", "identity-lot-1"
        )
        assert_one_line(told, "belongs to device lot-1, but only an operator may publish models")
        said = report(plain)
        assert said["models"]["occupancy"]["version"] == "1"
        assert "flock/v1/town/model/occupancy by" in said["last_forbidden"]
    key = here / "identity-desk" / "model.key"
    assert stat.S_IMODE(key.stat().st_mode) == 0o600
    with device(config, cwd=here) as (_, plain, _):
        until_running("1", plain)


@pytest.mark.long
def test_rollback_uploads_files_that_the_device_no_longer_has(here, call):
    """They come from the folder from which the old version was published. If it is missing, the command reports it."""
    config = with_two_versions(here, call)
    with config.open("a") as file:
        file.write('[model]\nname = "occupancy"\noptions = { junction = "j-1-1" }\n')
    with device(config, cwd=here) as (_, plain, secured):
        desk = ("-p", secured, "--identity", "identity-desk")
        for version in "12":
            output_of("model", "publish", f"models/occupancy-{version}", *desk, "--wait-for", "1")
        told = call(
            "model", "publish", "models/occupancy-1", *desk, "--counter", "1", "--no-upload"
        )
        assert_one_line(told, "--counter 1 is not above the current 2")
        assert "uploaded" not in output_of("model", "rollback", "occupancy", *desk)
        until_running("1", plain)
        output_of("model", "rollback", "occupancy", "--to", "2", *desk)
        until_running("2", plain)
    shutil.rmtree(here / "state")
    with device(config, cwd=here) as (_, plain, secured):
        desk = ("-p", secured, "--identity", "identity-desk")
        said = output_of("model", "rollback", "occupancy", "--to", "1", *desk)
        assert "uploaded 516 bytes to lot-1\n" in said
        until_running("1", plain)
        kept = here / "state" / "lot-1" / "models"
        shutil.rmtree(kept)
        kept.write_bytes(b"a disk that takes nothing")
        said = output_of("model", "rollback", "occupancy", "--to", "2", *desk)
        assert "occupancy version 2 is current at site town" in said
        assert "its files were not uploaded, and devices without these files" in said
        assert "lot-1 refuses the version: " in said
        folder = here / "models" / "occupancy-2"
        (folder / "occupancy.tflite").write_bytes(b"decayed")
        for _ in ("damaged", "gone"):
            said = output_of("model", "rollback", "occupancy", "--to", "2", *desk)
            assert "lot-1 and " in said
            assert " lack some of its files, and devices without these files" in said
            shutil.rmtree(folder, ignore_errors=True)
        assert report(plain)["models"]["occupancy"]["version"] == "1"


@pytest.mark.long
def test_rollback_starts_from_the_current_version_of_any_operator(here, call):
    config = with_two_versions(here, call)
    assert call("fleet", "issue", "night", "--role", "operator")[0] == 0
    with config.open("a") as file:
        file.write('[model]\nname = "occupancy"\noptions = { junction = "j-1-1" }\n')
    with device(config, cwd=here) as (_, _, secured):
        for version, operator in (("1", "desk"), ("2", "night")):
            identity = ("-p", secured, "--identity", f"identity-{operator}")
            output_of("model", "publish", f"models/occupancy-{version}", *identity)
        said = output_of(
            "model", "rollback", "occupancy", "-p", secured, "--identity", "identity-desk"
        )
        assert "occupancy version 1 is current at site town, counter 3" in said


def test_status_of_a_model_includes_its_stages(monkeypatch, call):
    published = manifest(stages=STAGES)
    names = ("forecast", "forecast-see", "forecast-else")
    status = {
        "version": "1", "manifest": "0" * 64, "sha256": "0" * 64, "at_ms": 1, "running": "1",
        "state": "active", "reason": "", "refused": {},
    }  # fmt: skip
    payloads = {
        f"flock/v1/town/model-status/a/{name}": json.dumps(status | {"name": name}).encode()
        for name in names
    }
    payloads["flock/v1/town/model/forecast"] = write_envelope(encode_manifest(published))

    async def told(*_):
        return FleetSnapshot("town", "a", payloads)

    monkeypatch.setattr(model_show, "fetch_retained", told)
    shown = call("model", "status", "forecast").out
    assert [name in shown for name in names] == [True, True, False]
    found = json.loads(call("model", "status", "forecast", "--json").out)
    assert [each["model"] for each in found["devices"]] == ["forecast", "forecast-see"]
    payloads = {topic: each for topic, each in payloads.items() if "/model/" in topic}
    assert "see, decide" in call("model", "list").out
    (listed,) = json.loads(call("model", "list", "--json").out)["models"]
    assert (listed["name"], listed["stages"]) == ("forecast", ["see", "decide"])


def test_status_of_a_model_omits_one_that_is_named_like_its_stage(monkeypatch, call):
    published = {"forecast": manifest(stages=STAGES), "forecast-see": manifest(name="forecast-see")}
    payloads = {
        f"flock/v1/town/model/{name}": write_envelope(encode_manifest(each))
        for name, each in published.items()
    }
    status = {
        "name": "forecast-see", "version": "1", "sha256": "0" * 64, "at_ms": 1, "running": "1",
        "state": "active", "reason": "", "refused": {},
    }  # fmt: skip
    for where, name in (("a", "forecast"), ("b", "forecast-see")):
        digest = manifest_digest(payloads[f"flock/v1/town/model/{name}"])
        payload = json.dumps(status | {"manifest": digest}).encode()
        payloads[f"flock/v1/town/model-status/{where}/forecast-see"] = payload

    async def told(*_):
        return FleetSnapshot("town", "a", payloads)

    monkeypatch.setattr(model_show, "fetch_retained", told)
    for name, devices in (("forecast", ["a"]), ("forecast-see", ["b"])):
        found = json.loads(call("model", "status", name, "--json").out)
        assert [each["device"] for each in found["devices"]] == devices


def test_status_shows_refusals_beside_the_reason(monkeypatch, call):
    status = {
        "name": "occupancy", "version": "1", "manifest": "0" * 64, "sha256": "0" * 64, "at_ms": 1,
        "running": "1", "refused": {"slow": 1, "sample": 2},
    }  # fmt: skip

    async def told(*_):
        values = {
            "flock/v1/town/model-status/a/occupancy": {"state": "active", "reason": ""},
            "flock/v1/town/model-status/b/occupancy": {"state": "failed", "reason": "slow: very"},
        }
        payloads = {topic: json.dumps(status | one).encode() for topic, one in values.items()}
        return FleetSnapshot("town", "a", payloads)

    monkeypatch.setattr(model_show, "fetch_retained", told)
    monkeypatch.setenv("COLUMNS", "20")  # ignored, since the output is no terminal
    shown = [" ".join(line.split()) for line in call("model", "status").out.splitlines()]
    assert "a occupancy 1 1 active refused: slow (1), sample (2)" in shown
    assert "b occupancy 1 1 failed slow: very; refused: slow (1), sample (2)" in shown
    misspelt = (
        "no device has published the status of model ocupancy; `flockmq model list` shows all\n"
    )
    assert call("model", "status", "ocupancy").out == misspelt


def until_running(version, port):
    shown = poll_until(
        lambda: output_of("model", "status", "-p", port),
        lambda text: [line.split()[2:5] for line in text.splitlines()[1:]] == [[version, version, "active"]],
    )  # fmt: skip
    assert "lot-1" in shown
