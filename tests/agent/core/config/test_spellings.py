"""Values in device.toml as people write them: addresses, paths and numbers."""

import math

import pytest

from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.core.config.device_config import load
from tests.agent.core.config.device_toml import written

FAR = 'device = "a"\n[tls]\n[[neighbour]]\nname = "b"\n'


@pytest.mark.parametrize(
    ("host", "found"),
    [
        ("mqtt://192.0.2.7", ("192.0.2.7", None)),
        ("192.0.2.7:1884", ("192.0.2.7", 1884)),
        ("[2001:db8::7]", ("2001:db8::7", None)),
        ("mqtts://[2001:DB8::7]:1884/", ("2001:db8::7", 1884)),
        (" Lot-2.local. ", ("lot-2.local", None)),
    ],
)
def test_host_is_read_in_usual_spellings(tmp_path, host, found):
    (neighbour,) = load(written(tmp_path, f'{FAR}host = "{host}"')).neighbour
    assert (neighbour.host, neighbour.port) == found


def test_different_ports_in_host_and_port_are_an_error(tmp_path):
    text = f'{FAR}host = "192.0.2.7:1884"\nport = '
    assert load(written(tmp_path, text + "1884")).neighbour[0].port == 1884
    with pytest.raises(ConfigError, match=r"has port 1884, but port is 1885; remove one"):
        load(written(tmp_path, text + "1885"))


@pytest.mark.parametrize("host", ["Localhost", "localhost.", "[::1]", "127.0.0.1 ", "127.0.0.1:9"])
def test_loopback_is_recognised_in_every_spelling(tmp_path, host):
    assert load(written(tmp_path, f'device = "a"\n[broker]\nhost = "{host}"')).broker.host


def test_scheme_for_tls_enables_tls(tmp_path):
    bridge = 'device = "a"\n[[bridge]]\nname = "b"\nin = [{ filter = "x" }]\nhost = "mqtts://h"\n'
    (found,) = load(written(tmp_path, bridge)).bridge
    assert (found.host, found.encrypted, found.port) == ("h", True, 8883)
    with pytest.raises(ConfigError, match="asks for TLS"):
        load(written(tmp_path, bridge + "tls = false"))
    plain = 'device = "a"\n[[neighbour]]\nname = "b"\nhost = "mqtts://127.0.0.1"'
    with pytest.raises(ConfigError, match="asks for TLS"):
        load(written(tmp_path, plain))


def test_seeds_are_read_in_usual_spellings(tmp_path):
    text = 'device = "a"\n[tls]\n[discovery]\nseeds = ["mqtt://Lot-2:8883", "[2001:DB8::7]:1"]'
    assert load(written(tmp_path, text)).discovery.seeds == ("lot-2:8883", "[2001:db8::7]:1")
    with pytest.raises(
        ConfigError, match=r'is not host:port; write something like "\[2001:db8::7\]:1883"'
    ):
        load(written(tmp_path, 'device = "a"\n[discovery]\nseeds = ["2001:db8::7"]'))


def test_path_may_begin_with_a_tilde(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    text = 'device = "a"\nstate = "~/s"\n[tls]\nidentity = "~/i"\n[http]\noperator = "~/o"\n'
    text += '[model]\ndirectory = "~/m"\n'
    text += 'options = { network = "~/n.json" }\n[[hub]]\nhost = "h"\nkey_file = "~/k"'
    config = load(written(tmp_path, text))
    hub = config.hub[0].key_file
    paths = [config.state, config.tls.identity, config.model.directory, config.http.operator, hub]
    assert paths == [str(tmp_path / "home" / name) for name in ("s", "i", "m", "o", "k")]
    assert config.model.options["network"] == str(tmp_path / "home" / "n.json")


def test_path_may_contain_variables(tmp_path, monkeypatch):
    monkeypatch.setenv("DATA", str(tmp_path / "data"))
    monkeypatch.setenv("LOT", "lot-1")
    monkeypatch.delenv("NOWHERE", raising=False)
    text = 'device = "a"\nstate = "$DATA/${LOT}"\n[tls]\nidentity = "keys-$LOT"\n'
    text += '[sensor]\noptions = { directory = "$DATA/traces" }\n'
    config = load(written(tmp_path, text))
    assert (config.state, config.tls.identity) == (
        f"{tmp_path}/data/lot-1",
        f"{tmp_path}/keys-lot-1",
    )
    assert config.sensor.options["directory"] == f"{tmp_path}/data/traces"
    text = 'device = "a"\nstate = "$NOWHERE/s"'
    with pytest.raises(ConfigError, match=r"the variable \$NOWHERE is not set"):
        load(written(tmp_path, text))
    with pytest.raises(ConfigError, match=r"only \$NAME and \$\{NAME\} are replaced"):
        load(written(tmp_path, 'device = "a"\nstate = "${NOWHERE:-/tmp}/s"'))
    (tmp_path / "$NOWHERE").mkdir()
    (tmp_path / "$NOWHERE" / "s").mkdir()
    assert load(written(tmp_path, text)).state == f"{tmp_path}/$NOWHERE/s"


@pytest.mark.parametrize(
    ("text", "place"),
    [
        ("[ask]\nprivacy = { epsilon = nan }", "ask.privacy.epsilon"),
        ("[[bridge]]\nhost = 'h'\n[[bridge]]\nport = -nan", "bridge.port"),
    ],
)
def test_nan_is_named(tmp_path, text, place):
    with pytest.raises(ConfigError, match=f"{place} is nan, which is not a number"):
        load(written(tmp_path, f'device = "a"\n{text}'))


def test_own_sensor_may_have_nan_as_an_option(tmp_path):
    text = '[sensor]\nfactory = "mine:make"\noptions = { offset = nan }'
    config = load(written(tmp_path, f'device = "a"\n{text}'))
    assert math.isnan(config.sensor.options["offset"])


@pytest.mark.parametrize(
    ("library", "found"),
    [("./lib.so", "{}/lib.so"), ("/a/lib.so", "/a/lib.so"), ("libedgetpu.so.1", "libedgetpu.so.1")],
)
def test_library_is_beside_device_toml_unless_the_linker_finds_it(tmp_path, library, found):
    text = f'device = "a"\n[model]\nedge_tpu_library = "{library}"'
    assert load(written(tmp_path, text)).model.edge_tpu_library == found.format(tmp_path)


def test_folder_literally_called_tilde_is_still_used(tmp_path):
    (tmp_path / "~" / "s").mkdir(parents=True)
    config = load(written(tmp_path, 'device = "a"\nstate = "~/s"'))
    assert config.state == str(tmp_path / "~" / "s")


def test_path_in_options_is_relative_to_the_working_directory_or_device_toml(tmp_path, monkeypatch):
    """The working directory comes first, as in release 0.1.0."""
    here, there = tmp_path / "here", tmp_path / "there"
    (here / "a").mkdir(parents=True)
    (there / "a").mkdir(parents=True)
    (there / "b").mkdir()
    monkeypatch.chdir(here)

    def directory(name):
        text = f'device = "a"\n[sensor]\noptions = {{ directory = "{name}", speed = 2.0 }}'
        options = load(written(there, text)).sensor.options
        assert isinstance(options["speed"], float)
        return options["directory"]

    assert directory("a") == "a"
    assert directory("b") == str(there / "b")
    assert directory("c") == str(there / "c")


def test_path_in_a_folder_of_another_user_is_left_to_the_factory(tmp_path, monkeypatch):
    def refuse(path):
        raise PermissionError(13, "Permission denied", str(path))

    text = f'device = "a"\n[sensor]\noptions = {{ directory = "{tmp_path}/traces" }}'
    path = written(tmp_path, text)
    monkeypatch.setattr("pathlib.Path.exists", refuse)
    assert load(path).sensor.options["directory"] == f"{tmp_path}/traces"


@pytest.mark.parametrize("source", ["0", "picamera:1", "rtsp://192.0.2.40/stream"])
def test_source_of_a_camera_that_is_no_path_is_unchanged(tmp_path, source):
    factory = "flockmq_agent.sensors.camera.sensor:make"
    text = f'device = "a"\n[sensor]\nfactory = "{factory}"\noptions = {{ source = "{source}" }}'
    assert load(written(tmp_path, text)).sensor.options["source"] == source


def test_options_of_a_users_factory_are_unchanged(tmp_path):
    options = "{ directory = '~/x', rate = 3.0, kinds = ['~'] }"
    text = f'device = "a"\n[sensor]\nfactory = "mine:make"\noptions = {options}'
    found = load(written(tmp_path, text)).sensor.options
    assert found == {"directory": "~/x", "rate": 3.0, "kinds": ["~"]}
    assert isinstance(found["rate"], float)


def test_whole_number_in_device_toml_may_have_a_point(tmp_path):
    text = 'device = "a"\n[broker]\nport = 1884.0\n[model]\ndeadline_ms = 2e3'
    config = load(written(tmp_path, text))
    assert (config.broker.port, config.model.deadline_ms) == (1884, 2000)
