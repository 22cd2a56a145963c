"""The files of every release, and the programs and command lines of the last one, work as they did.

`tests/data/release-0.1.0` and its neighbours hold what these releases offered and wrote, and never change:

- `names.txt`, of the last release: names for programs, with the parameters of what programs call. `=`: may be left
  out, `*`: by name only.
- `options.txt`, likewise: arguments and options of each command.
- `device.toml`: every key; from 0.3.0 on, those that are new.
- `folders.tar.gz`, of 0.1.0 and 0.3.0: a fleet's authority, a device and an operator of it, and the device's state
  after `kill -9`. That of 0.1.0 also has users and a packed model. That of 0.4.0 is only a state, with a rule's
  values; `tests/data/delivery-log` and `tests/data/moving` have its other new formats. `test_state_of_0_5.py` and
  its successors describe the later ones.
- `manual.txt`, from 0.5.0 on: the device.toml files of the manual, with the tables that they rely on. A `complete` one
  names no other file.

The wire format has tests of its own, in `tests/broker/mesh/wire/test_golden.py`.
"""

import importlib
import inspect
import json
import re
import subprocess
import sys
from contextlib import closing
from importlib.util import find_spec
from itertools import chain

import pytest
import typer.main
from msgspec.structs import replace

import flockmq
from bench.common.archives import unpack
from flockmq.cli.program import program
from flockmq.features.history.database import HistoryFile
from flockmq.features.rules.state_file import RuleStateFile
from flockmq_agent.core.config.device_config import load
from flockmq_agent.core.optional_names.factory_names import current_name
from flockmq_agent.core.signed_documents.history import ManifestHistory
from flockmq_agent.inference.local.field_inputs import make
from flockmq_agent.models.packages.package import read_package
from flockmq_agent.models.transfer.content_store import ContentStore
from flockmq_agent.world.values.paths import walk
from flockmq_broker.mqtt.client_packets import NEVER_S
from flockmq_broker.security.authority import certificate_authority
from flockmq_broker.security.authority.certificate_authority import Authority
from flockmq_broker.security.identity.member import Role, WallClockReading
from flockmq_broker.security.trust import Trust
from flockmq_broker.security.users.passwords import matches
from flockmq_broker.security.users.users_file import read_users
from flockmq_broker.storage.store.state_store import Store
from sim.devices.releases import COMMITS
from tests.support.paths import DATA
from tests.support.program import output_of
from tests.support.releases import environment, long_except

RELEASE = DATA / "release-0.1.0"
MADE_MS = 1_797_765_900_000
"""When the folders of the release were made: December 2026, in Unix time."""

RECORDED = [each for each in COMMITS if (DATA / f"release-{each}").is_dir()]


def lines(name):
    return (DATA / f"release-{RECORDED[-1]}" / name).read_text().splitlines()


# Names.


def found(name):
    """Return the module, or the object in a module, that a dotted name refers to."""
    module, _, rest = name.rpartition(".")
    if not module:
        return importlib.import_module(name)
    try:
        return getattr(importlib.import_module(current_name(module)), rest)
    except ModuleNotFoundError:
        return getattr(found(module), rest)


def takes(function, parameters, *, method):
    """Return whether a function accepts all these parameters, and also only the required ones."""
    signature = inspect.signature(function)
    for given in (parameters, [each for each in parameters if not each.endswith("=")]):
        by_name = [each.strip("*=") for each in given if each.startswith("*")]
        by_place = [each.strip("=") for each in given if not each.startswith("*")]
        try:
            bound = signature.bind(*[None] * method, *by_place, **dict.fromkeys(by_name))
        except TypeError:
            return False
        if any(bound.arguments.get(each) != each for each in by_place):
            return False
    return True


def test_names_and_parameters_of_the_release_still_work():
    broken = []
    for line in lines("names.txt"):
        name, called, parameters = re.fullmatch(r"([\w.]+)(\((.*)\))?", line).groups()
        try:
            here = found(name)
        except AttributeError:
            broken.append(f"{line}: does not exist any more")
            continue
        owner = found(current_name(name.rpartition(".")[0]))
        method = inspect.isclass(owner) and inspect.isfunction(
            inspect.getattr_static(owner, name.rpartition(".")[2])
        )
        if called and not takes(here, parameters.split(), method=method):
            broken.append(f"{line}: now takes {inspect.signature(here)}")
    assert not broken, "\n".join(broken)


# Command lines.


def test_commands_and_options_of_the_release_still_work():
    whole = typer.main.get_command(program())
    for line in lines("options.txt"):
        path, _, options = line.partition(":")
        command = whole
        for word in path.split():
            command = command.commands[word]
        here = {
            name for option in command.params for name in (*option.opts, *option.secondary_opts)
        }
        assert set(options.split()) <= here, path
        needed = {option.opts[0] for option in command.params if option.required}
        assert needed <= set(options.split()), path


def test_device_toml_of_the_release_has_the_same_meaning():
    config = load(RELEASE / "device.toml")
    (hub,), (bridge,), (neighbour,) = config.hub, config.bridge, config.neighbour
    assert config.state == str(RELEASE / "state" / "lot-1")
    assert (neighbour.name, neighbour.host, neighbour.port) == ("lot-2", "192.0.2.7", 8883)
    assert (hub.host, hub.port, hub.encrypted) == ("192.0.2.20", 1883, False)
    assert (bridge.name, bridge.port, bridge.encrypted) == ("plant", 1883, False)
    assert hub.key_file == str(RELEASE / "hub.key")
    assert config.sensor.options == {"junction": "j-1-1", "speed": 1.0}


def test_device_toml_of_release_0_2_0_has_the_same_meaning():
    config = load(DATA / "release-0.2.0" / "device.toml")
    (hub,), (bridge,) = config.hub, config.bridge
    assert (hub.encrypted, hub.integrity, hub.peers) == (True, "tag", ("lot-9",))
    assert (bridge.encrypted, bridge.sites, bridge.outward[0].qos) == (True, False, 1)
    assert (config.share.models, config.ask.stages) == (("forecaster",), ("see",))
    assert (config.ask.decide_at, config.ask.privacy.epsilon_per_day) == ("light", 1000)
    assert (config.http.grpc_port, config.home_assistant.prefix) == (8001, "homeassistant")


def test_device_toml_of_release_0_3_0_has_the_same_meaning():
    config = load(DATA / "release-0.3.0" / "device.toml")
    gas, still, is_open, cold = config.rule
    (bridge,), (hourly,) = config.bridge, config.hourly
    assert [sensor.name for sensor in config.sensor] == ["door", "lot"]
    assert (bridge.sites, bridge.mbit_s, config.tls.steady_kbit_s) == (True, 0.5, 64)
    assert (gas.above, gas.until, gas.for_s, gas.pause_s, gas.publish[0].off) == (
        10_000, 8_000, 2, 30, "OFF",
    )  # fmt: skip
    assert (still.silent_s, is_open.equals, cold.below) == (60, True, -2.5)
    assert (hourly.count, hourly.each, hourly.epsilon, hourly.times) == (
        "sensor/+/door/lines.entry.in", True, 0.5, 20,
    )  # fmt: skip
    assert (config.history.days, config.learn.share) == (30, True)


def test_device_toml_of_release_0_4_0_has_the_same_meaning():
    config = load(DATA / "release-0.4.0" / "device.toml")
    house, door, _ = config.sensor
    (bridge,), (rule,) = config.bridge, config.rule
    store = config.store
    assert (store.keep, store.keep_topics, store.log_mb) == ("24h", ("home/#",), 500)
    assert config.discovery.mqtt_name == "lot"
    assert (bridge.outward[0].retain, bridge.outward[0].keep) == (True, "7d")
    assert (house.keep, house.options["readings"][0]["field"]) == ("7d", "ppm")
    assert (door.options["source"], door.options["format"]) == (0, "yolox")
    assert config.model.options["inputs"]["X"][0] == "sensor/pump/motor/rms"
    assert rule.publish[0].retain
    assert rule.ca_file == str(DATA / "release-0.4.0" / "home-ca.pem")


def test_device_toml_of_release_0_5_0_has_the_same_meaning():
    config = load(DATA / "release-0.5.0" / "device.toml")
    (bridge,), (door,), (command,) = config.bridge, config.sensor, config.command
    floor, (lidar, mat) = config.floor, config.floor.observers.values()
    assert (config.broker.proxies, config.rule[0].pause_s) == (("192.0.2.1",), 0)
    assert (bridge.messages_s, bridge.local_prefix, bridge.remote_prefix) == (
        90,
        "plant/",
        "lots/1/",
    )
    assert (door.options["rotate"], door.options["floor"][1]) == (90, [0.9, 0.9, 4, 0])
    assert (floor.pose_reading, floor.remember, floor.body) == ("pose", ("pallet",), None)
    assert floor.plan.file == str(DATA / "release-0.5.0" / "hall.png")
    assert (lidar.mount, lidar.range_m, lidar.view_deg) == ((0.3, 0, 0), 8, 270)
    assert (len(mat.covers), len(mat.blind), len(floor.zones["press"])) == (4, 1, 4)
    assert make(config.device, config.model.options).floor is not None
    assert (command.fallback, command.min, command.max) == (0.2, 0.3, 1.5)
    assert (command.requires, command.safe, command.watched) == (
        ("camera-1", "r1/lidar"),
        None,
        None,
    )


def test_device_toml_of_release_0_6_0_has_the_same_meaning():
    config = load(DATA / "release-0.6.0" / "device.toml")
    (bridge,), door, (by_model, by_curve) = config.bridge, config.sensor[0], config.command
    assert (bridge.client_id, bridge.keep_alive_s, bridge.timeout_s) == ("thing-{device}", 1200, 15)
    assert (config.broker.proxy_header_required, config.history.readings) == (True, False)
    assert config.amqtt.config_file == str(DATA / "release-0.6.0" / "amqtt.yaml")
    assert door.options["lens"] == str(DATA / "release-0.6.0" / "door.yaml")
    assert (config.floor.body.radius_m, len(config.floor.walls), len(config.floor.solid)) == (
        0.5,
        4,
        1,
    )
    assert (by_model.safe, by_model.watched.range_m, by_curve.pause.until) == ("low", 4, 0.3)


def test_device_toml_of_release_0_7_0_has_the_same_meaning():
    config = load(DATA / "release-0.7.0" / "device.toml")
    (command,) = config.command
    assert (config.broker.port, config.topology.wireless) == (1883, True)
    assert not config.amqtt.config_file
    assert config.floor.observers["lidar"].height_m == 0.3
    assert (command.rise_per_s, command.watched.reach) == (1, True)
    assert (command.pause.state.optional, command.pause.state.wait_ms) == (True, 2000)


def test_device_toml_of_release_0_8_0_has_the_same_meaning():
    config = load(DATA / "release-0.8.0" / "device.toml")
    assert config.amqtt.port == 1883
    assert config.floor.ambiguous_keys == {"age_s": "ignore"}
    assert config.model.queue == 100


def test_device_toml_of_release_0_9_0_has_the_same_meaning():
    config = load(DATA / "release-0.9.0" / "device.toml")
    inputs = config.model.options["inputs"]
    assert (config.amqtt.guarded, config.ask.keep_answers) == (True, 200)
    assert (inputs["scene"]["crop"], inputs["scene"]["rest_ms"]) == ([0.25, 0, 1, 0.5], 2000)
    assert (inputs["tasks"], inputs["goal"]) == ("set/tasks/size", "retained/swarm/goal#x")
    assert make(config.device, config.model.options).floor is None


def test_device_toml_of_release_0_10_0_has_the_same_meaning():
    config = load(DATA / "release-0.10.0" / "device.toml")
    (rule,) = config.rule
    assert (config.floor.origin, config.floor.needs_scans) == ((53.54, 9.98), False)
    assert (config.model.program_readings, config.learn.refit) == (False, True)
    assert (config.amqtt.log_level, rule.state_age_max_ms) == ("info", 60_000)
    assert make(config.device, config.model.options).floor is not None


def test_device_toml_of_release_0_11_0_has_the_same_meaning():
    assert load(DATA / "release-0.11.0" / "device.toml").broker.not_readings == ("cpu_temp",)


def test_device_toml_of_release_0_12_0_has_the_same_meaning():
    agent = load(DATA / "release-0.12.0" / "device.toml").agent
    assert (agent.restart_after_s, agent.start_s) == (10, 90)


def test_device_toml_of_release_0_13_0_has_the_same_meaning():
    config = load(DATA / "release-0.13.0" / "device.toml")
    (camera,) = (sensor.options for sensor in config.sensors)
    assert config.model.requires == ("{device}/front",)
    assert (camera["source"], camera["height_m"], camera["tilt_deg"]) == (0, 0.3, 2)


def test_device_toml_of_release_0_14_0_has_the_same_meaning():
    image = load(DATA / "release-0.14.0" / "device.toml").model.options["inputs"]["image"]
    assert (image["camera"], image["frames_per_s"], image["frozen_ms"]) == (0, 10, 3000)


def test_device_toml_of_release_0_15_0_has_the_same_meaning():
    image = load(DATA / "release-0.15.0" / "device.toml").model.options["inputs"]["image"]
    assert (image["rotate"], image["resolution"], image["delay_ms"]) == (180, [640, 480], 50)
    assert image["masks"] == [[[0, 0], [1, 0], [1, 0.2]]]


def test_device_toml_of_release_0_16_0_has_the_same_meaning():
    config = load(DATA / "release-0.16.0" / "device.toml")
    (command,) = config.command
    assert (config.drive_alone, config.model.sensor_age_max_ms) == (True, {"battery": 8000})
    assert config.model.options["inputs"]["samples"]["skip_taken"]
    assert (command.safe, command.watched) == (False, False)


def test_device_toml_of_release_0_17_0_has_the_same_meaning():
    config = load(DATA / "release-0.17.0" / "device.toml")
    assert (config.floor.drives_sideways, config.floor.ignores("age_s")) == (True, True)
    assert config.model.options["inputs"]["places"]["unsearched_s"] == 600


def test_mappings_of_release_0_6_0_give_the_same_places():
    messages = {
        "tags-status": "up",
        "tags/7": '{"x_cm": 420, "y_cm": 150, "map": "annex"}',
        "agv/position": '{"x": 1, "y": 2, "theta": 0.5}',
    }
    config = DATA / "release-0.6.0" / "device.toml"
    shown = output_of("messages", "map", "--config", config, *chain(*messages.items()))
    assert "person tags/7 at (14.20, 1.50)" in shown
    assert "pose at (1.00, 2.00), heading 0.50" in shown


def manual_of(release, folder):
    """Write the files of a release's manual, and yield the name and the path of each."""
    text = (DATA / f"release-{release}" / "manual.txt").read_text()
    for number, entry in enumerate(text.split("#### ")[1:]):
        name, _, toml = entry.partition("\n")
        path = folder / str(number) / "device.toml"
        path.parent.mkdir()
        path.write_text(toml)
        yield name, path


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("release", "files"),
    [
        ("0.5.0", 41),
        ("0.6.0", 41),
        ("0.7.0", 37),
        ("0.8.0", 42),
        ("0.9.0", 51),
        ("0.10.0", 54),
        ("0.11.0", 54),
        ("0.12.0", 55),
        ("0.13.0", 56),
        ("0.14.0", 54),
        ("0.15.0", 54),
        ("0.16.0", 64),
        ("0.17.0", 68),
    ],
)
def test_files_of_the_manual_are_accepted(release, files, tmp_path):
    assert len([load(path) for _, path in manual_of(release, tmp_path)]) >= files


SHOW_SETTINGS = """
import json, sys, msgspec, flockmq
print(json.dumps([msgspec.to_builtins(flockmq.load_config(each)) for each in sys.argv[1:]]))
"""


@pytest.mark.slow
def test_files_of_the_manual_give_the_settings_and_defaults_of_the_last_release(tmp_path):
    release = RECORDED[-1]
    paths = dict(manual_of(release, tmp_path))
    command = [sys.executable, "-P", "-c", SHOW_SETTINGS, *paths.values()]
    then, now = (
        json.loads(subprocess.check_output(command, env=env))
        for env in (environment(release, tmp_path / "release"), None)
    )
    for name, old, new in zip(paths, then, now, strict=True):
        settings = dict(walk(new, items_max=1_000))
        assert not [each for each in walk(old, items_max=1_000) if each not in settings.items()], (
            name
        )


@pytest.mark.slow
@pytest.mark.parametrize("release", long_except(RECORDED[4:], RECORDED[-1]))
async def test_complete_files_of_the_manual_make_devices(release, tmp_path):
    """The devices are not started, since the files name other machines."""
    refused = {}
    for name, path in manual_of(release, tmp_path):
        if name.endswith("complete"):
            if release == "0.5.0":  # its speed commands need the changelog's upgrade steps
                steps = '\nsafe = "zero"\nwatched = false\nfallback'
                text = path.read_text().replace("\nfallback", steps)
                path.write_text(text.replace("{ nearest =", "{ view_deg = 360, nearest ="))
            try:
                await flockmq.Device(replace(load(path), state=str(path.parent / "state"))).stop()
            except flockmq.FlockmqError as error:
                if find_spec("cv2") or "cv2" not in str(error):
                    refused[name] = str(error)
    assert not refused


# Folders.


@pytest.fixture
def folders(tmp_path):
    unpack((RELEASE / "folders.tar.gz").read_bytes(), tmp_path)
    return tmp_path


def test_state_of_a_killed_device_is_restored(folders):
    with closing(Store(folders / "state-lot-1")) as store:
        restored = store.boot()
        (session,) = store.sessions
    assert restored.incarnation > 2901354
    assert restored.passed == {("lot-1", 1): (2901354, 1), ("lot-1", 5): (2901354, 2)}
    assert len(restored.own) == 14
    home = {t: e.payload for t, e in restored.retained.items() if t.startswith("home/")}
    assert home == {"home/lamp": b"off", "home/door": b"open", "home/gone": b""}
    assert "flock/v1/town/model/occupancy" in restored.proofs
    assert (session.client_id, session.filters) == ("reader", {"home/#": 1, "town/+/lamp": 1})
    waiting = b"on shut open x  1 2 off off 3".split(b" ")
    assert [message.payload for message in session.messages] == waiting


@pytest.mark.slow
def test_authority_and_identities_of_the_release_still_work(folders):
    with Authority.at(folders / "ca", MADE_MS) as authority:
        assert authority.fleet == "town"
        assert [each.name for each in authority.members(MADE_MS)] == ["desk", "lot-1"]
        authority.create_identity_folder(folders / "lot-2", "lot-2", Role.DEVICE, MADE_MS)
        authority.revoke("lot-2", MADE_MS)
        revoked = authority.revocation_list(MADE_MS)
    for name, role in (("lot-1", Role.DEVICE), ("desk", Role.OPERATOR)):
        trust = Trust(
            folders / f"identity-{name}", lambda: WallClockReading(MADE_MS, synchronised=True)
        )
        assert (trust.identity.name, trust.identity.role) == (name, role)
        assert trust.adopt_revocations(revoked)


def test_backbone_warns_of_a_member_of_the_release_that_has_the_name_of_a_site(
    folders, monkeypatch
):
    """Its certificate has its own name as the common name, which Mosquitto takes for the user name."""
    # The release had no such check.
    monkeypatch.setattr(certificate_authority, "check_site_is_no_device", lambda *_: None)
    with Authority.at(folders / "ca", MADE_MS) as authority:
        authority.create_identity_folder(folders / "b", "b", Role.DEVICE, MADE_MS, site="lot-1")
    shown = output_of("fleet", "backbone", "127.0.0.1", cwd=folders)
    assert "Mosquitto gives device lot-1 the rights of the site or role" in shown


def test_program_with_its_own_listener_can_refuse_plain_links(folders):
    trust = Trust(folders / "identity-lot-1", lambda: WallClockReading(MADE_MS, synchronised=True))
    assert "without TLS" in str(trust.refuse_plain_link("192.0.2.1"))
    assert trust.statistics().refused == {"a link without TLS": 1}


@pytest.mark.slow
def test_passwords_of_the_release_are_accepted(folders):
    (anna,) = read_users(folders / "users").users.values()
    assert (anna.name, anna.role) == ("anna", Role.VIEWER)
    assert matches(b"window seat", anna.stored)


def test_packed_models_and_manifest_history_of_the_release_are_read(folders):
    package = read_package(folders / "models" / "occupancy-1")
    (digest,) = package.files
    state = folders / "state-lot-1"
    assert package.read_content(digest) == ContentStore(state / "models").read(digest)
    memory = ManifestHistory(state / "manifests.json", lambda _: False)
    assert memory.highest_counter("occupancy").counter == 1
    assert memory.good("occupancy")


def test_state_of_release_0_3_0_is_restored(tmp_path):
    unpack((DATA / "release-0.3.0" / "folders.tar.gz").read_bytes(), tmp_path)
    state = tmp_path / "state-lot-1"
    with closing(Store(state)) as store:
        restored = store.boot()
        (session,) = store.sessions
    retained = restored.retained
    assert (retained["home/lamp"].payload, retained["home/lamp"].properties) == (
        b"on", b"&\0\4room\0\4hall",
    )  # fmt: skip
    assert retained["home/picture"].payload == b"x" * 300_000
    assert b'"value":5' in retained["flock/v1/home/setting/speed"].payload
    assert (session.client_id, session.filters, session.expiry_s) == (
        "reader", {"home/#": 1}, NEVER_S,
    )  # fmt: skip
    assert [message.payload[-4:] for message in session.messages] == [b"llon", b"open", b"xxxx"]
    with closing(HistoryFile.open(state / "history.sqlite", 24, 1 << 20)) as history:
        assert "sensor/lot-1/junction/phase" in history.paths


def test_state_of_release_0_4_0_is_restored(tmp_path):
    unpack((DATA / "release-0.4.0" / "folders.tar.gz").read_bytes(), tmp_path)
    state = tmp_path / "state-lot-1"
    with closing(Store(state)) as store:
        restored = store.boot()
        (session,) = store.sessions
    assert restored.retained["home/fan/set"].payload == b"ON"
    assert [message.payload for message in session.messages] == [b"open", b"ON", b"shut"]
    (value,), _ = RuleStateFile(state).restore(0)
    assert (value.rule, value.name, value.value, value.holds) == (
        "gas", "house-hall-gas", 12_000, True,
    )  # fmt: skip
