"""device.toml: what it may contain, and how mistakes are explained."""

import contextlib
from random import Random

import pytest

from flockmq.cli.commands.doctor.checks import findings
from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.core.config.device_config import load
from flockmq_broker.base.errors import SecretUnusable
from flockmq_broker.optional.bridge.client.mqtt_client import BrokerRefusedError
from tests.agent.core.config.device_toml import written


def test_device_needs_only_a_name(tmp_path):
    config = load(written(tmp_path, 'device = "a"'))
    assert config.broker.host == "127.0.0.1"
    assert config.broker.port == 1883
    assert config.state == str(tmp_path / "state" / "a")
    assert config.sensor is None
    assert config.model is None


def test_every_key_is_read(tmp_path):
    config = load(
        written(
            tmp_path,
            """
            device = "a"
            site = "town"
            state = "/var/lib/flockmq"
            [broker]
            host = "0.0.0.0"
            port = 1884
            websocket_port = 9001
            plain_listen = true
            [[neighbour]]
            name = "b"
            host = "10.0.0.2"
            [[neighbour]]
            name = "c"
            host = "c.local"
            port = 1885
            [sensor]
            options = { junction = "j-1-1", speed = 2.0 }
            [model]
            directory = "models"
            threads = 2
            """,
        )
    )
    assert config.state == "/var/lib/flockmq"
    assert [n.name for n in config.neighbour] == ["b", "c"]
    assert config.sensor.options["speed"] == 2.0
    assert config.model.directory == str(tmp_path / "models")


def test_hub_without_a_key_needs_explicit_consent(tmp_path):
    text = 'device = "a"\n[[hub]]\nhost = "h"\n'
    with pytest.raises(ConfigError, match='integrity = "none"'):
        load(written(tmp_path, text))
    (hub,) = load(written(tmp_path, text + 'integrity = "none"')).hub
    assert hub.at().key == b""
    with pytest.raises(ConfigError, match="remove one"):
        load(written(tmp_path, text + 'integrity = "none"\nkey_file = "k"'))
    with pytest.raises(ConfigError, match="integrity"):
        load(written(tmp_path, text + 'integrity = "some"'))
    with pytest.raises(ConfigError, match="no username"):
        load(written(tmp_path, text + 'key_file = "k"\npassword_file = "p"'))
    with pytest.raises(ConfigError, match="twice"):
        load(written(tmp_path, text + 'key_file = "k"\n[[hub]]\nhost = "h"\nkey_file = "k"'))


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("", "neither `in` nor `out`"),
        ('in = [{ filter = "a#" }]', "use it as a whole level"),
        ('in = [{ filter = "a", qos = 2 }]', "qos"),
        ('in = [{ topic = "a" }]', "unknown key"),
        ('in = [{ filter = "a" }]\nremote_prefix = "north"', 'write "north/"'),
        ('in = [{ filter = "a" }]\nremote_prefix = "+/"', "invalid remote_prefix"),
        ('in = [{ filter = "a" }]\nlocal_prefix = "local/"', "never cross"),
        ('sites = true\nremote_prefix = "a/"', "only to a bridge with `in` or `out`"),
        ('sites = true\nclient_id = "a"', "only to a bridge with `in` or `out`"),
        ('in = [{ filter = "a" }]\nalpn = "mqtt"', "add tls = true"),
        ('in = [{ filter = "a" }]\nclient_id = "{host}"', "use printable text"),
        ('in = [{ filter = "a" }]\nkeep_alive_s = 0', "keep_alive_s"),
        ('out = [{ filter = "a" }]\npassword_file = "p"', "no username"),
        (
            'out = [{ filter = "a" }]\n[[bridge]]\nname = "x"\nhost = "h"\nin=[{filter="a"}]',
            "twice",
        ),
    ],
)
def test_invalid_bridge_is_explained(tmp_path, text, says):
    path = written(tmp_path, f'device = "a"\n[[bridge]]\nname = "x"\nhost = "h"\n{text}')
    with pytest.raises(ConfigError, match=says):
        load(path)


@pytest.mark.parametrize(
    ("broker", "host", "refused"),
    [
        ("", "127.0.0.1", True),
        ("", "localhost", True),
        ("[broker]\nhost = '0.0.0.0'\nplain_listen = true", "127.0.0.1", True),
        ("[broker]\nport = 1884", "127.0.0.1", False),
        ("[broker]\nhost = '127.0.0.2'", "localhost", False),
        ("", "192.0.2.20", False),
    ],
)
@pytest.mark.parametrize("what", ['in = [{ filter = "a" }]', "sites = true"])
def test_device_does_not_bridge_itself(tmp_path, broker, host, refused, what):
    bridge = f'[[bridge]]\nname = "x"\nhost = "{host}"\n{what}'
    path = written(tmp_path, f'device = "a"\n{bridge}\n{broker}')
    if refused:
        with pytest.raises(ConfigError, match="this device itself"):
            load(path)
    else:
        load(path)


def test_neighbour_may_be_a_hub_but_is_not_bridged(tmp_path):
    text = """
device = "a"
[[neighbour]]
name = "b"
host = "localhost"
port = 1884
[[bridge]]
name = "x"
host = "127.0.0.1"
port = 1884
in = [{ filter = "a" }]
"""
    with pytest.raises(ConfigError, match=r"\[\[neighbour\]\] b.*remove one"):
        load(written(tmp_path, text))
    load(written(tmp_path, text.replace("1884", "1885", 1)))
    far = text.replace("port = 1884\n", "").replace("localhost", "127.0.0.1")
    with pytest.raises(ConfigError, match="remove one"):  # both use the default port
        load(written(tmp_path, far + "[broker]\nport = 1884\n"))
    hub = text.replace('[[bridge]]\nname = "x"', "[[hub]]").replace(
        'in = [{ filter = "a" }]', "key_file = 'k'"
    )
    load(written(tmp_path, hub))


def test_key_that_others_can_read_is_refused(tmp_path):
    text = 'device = "a"\n[[hub]]\nhost = "h"\nkey_file = "hub.key"'
    path = written(tmp_path, text)
    (hub,) = load(path).hub
    with pytest.raises(SecretUnusable, match="No such file"):
        hub.at()
    key = tmp_path / "hub.key"
    key.write_text("0123456789abcdef\n")
    key.chmod(0o640)
    with pytest.raises(SecretUnusable, match="chmod 600"):
        hub.at()
    key.chmod(0o600)
    assert hub.at().key == b"0123456789abcdef"
    assert "ok" in {found.state for found in findings(path) if found.what.startswith("hub h")}
    key.write_text("short")
    assert "missing" in {found.state for found in findings(path) if found.what.startswith("hub h")}
    with pytest.raises(SecretUnusable, match="5 bytes"):
        hub.at()


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (
            'device = "a"\n[broker]\nprot = 1',
            r'unknown key "prot" in \[broker\]; did you mean "port"',
        ),
        ('device = "a"\ncolour = 1', 'unknown key "colour"; known keys: device, site'),
        (
            'device = "a"\n[[neighbour]]\nname = "b"\nhost = "x"\nprt = 1',
            r"in \[\[neighbour\]\] number 1.*port",
        ),
        ("[broker]\nport = 1", 'the key "device" is missing; add it'),
        ('device = "Lot 1"', "device"),
        ('device = "a"\nbroker = 3', '"broker" must be a table, not a whole number'),
        (
            'device = "a"\n[neighbour]\nname = "b"\nhost = "x"',
            r'"neighbour" must be a list, not a table; write \[\[neighbour\]\]',
        ),
        (
            '[broker]\nport = 1883\ndevice = "a"',
            r'unknown key "device" in \[broker\]; write this device.s own key above the first \[table\]',
        ),
        *(
            (
                f'device = "a"\n{table}\ndrive_alone = true',
                "drive_alone.*; write .* above the first",
            )
            for table in (
                '[model]\nname = "m"',
                "[model.inputs]",
                "[model.options]",
                "[floor.zones]",
                "[[sensor]]\nsource = 0",
            )
        ),
        (
            'device = "a"\n[broker]\nport = 70000',
            r'"port" in \[broker\] must be a whole number <= 65535',
        ),
        (
            'device = "a"\n[model]\nthreads = 0',
            r'"threads" in \[model\] must be a whole number >= 1',
        ),
        (
            'device = "a"\n[sensor]\nfactory = "no colon"',
            r'"factory" in \[sensor\] must be written as "module:callable"',
        ),
        ('device = "a"\n[broker\n', "not TOML.*line 2.*correct that line"),
        ("device = ", "not TOML"),
        ('device = "a"\n[broker]\nport = "1883"', 'must be a whole number, not text in "quotes"'),
        ('device = "a"\n[broker]\nwebsocket_port = 1883', "both 1883; change one"),
        (
            'device = "a"\n[[neighbour]]\nname = "b"',
            r'the key "host" is missing in \[\[neighbour\]\] number 1',
        ),
        ('device = "a"\n"line\\nbreak" = 1', "unknown key"),
        ('device = "a"\n[[neighbour]]\nname = "a"\nhost = "x"', "this device itself"),
        (
            'device = "a"\n[[neighbour]]\nname = "b"\nhost = "x"\n[[neighbour]]\nname = "b"\nhost = "y"',
            "twice",
        ),
        ('device = "a"\n[topology]\nkind = "star"', "must be one of static, ring, full, nearest"),
        ('device = "a"\n[[command]]\nwatched = true', "must be one of a table, false$"),
        ('device = "a"\n[[command]]\nwatched = 4', "must be one of a table, false$"),
        ('device = "a"\n[[command]]\nsafe = true', "must be one of low, high, zero, false$"),
        ('device = "a"\n[tls]\ntags = "hmac"', r'"tags" in \[tls\] must be one of mac, signed'),
        (
            'device = "a"\n[tls]\nsteady_kbit_s = 1',
            r'"steady_kbit_s" in \[tls\] must be a whole number >= 16',
        ),
        ('device = "a"\n[users]\nanonymous = ""', "must be one of refused, viewer, device"),
        ('device = "a"\n[store]\ndurability = "disk"', "must be one of power, process"),
        ('device = "a"\n[store]\nrelay_log = "ram"', "must be one of memory, disk"),
        (
            'device = "a"\n[[hub]]\nhost = "h"\nintegrity = "no"',
            r'"integrity" in \[\[hub\]\] number 1 must be one of tag, none',
        ),
        ('device = "a"\n[model]\nedge_tpu = "on"', 'must be "auto", "off", or which one: "usb"'),
        (
            'device = "a"\n[topology]\nnear = 17',
            r'"near" in \[topology\] must be a whole number <= 16',
        ),
        ('device = "a"\n[discovery]\nseeds = ["b.local"]', "b.local.* is not host:port; write"),
        ('device = "a"\n[discovery]\nseeds = ["b:0"]', "is not host:port"),
        (
            'device = "a"\n[discovery]\nseeds = [1883]',
            r'"seeds\[0\]" in \[discovery\] must be text',
        ),
        ('device = "a"\n[discovery]\nmdsn = true', 'did you mean "mdns"'),
        (
            'device = "a"\n[topology]\nkind = "static"\n[discovery]\nmdns = true',
            "static only dials the devices in .*; choose nearest",
        ),
        ('device = "a"\n[broker]\nhost = "0.0.0.0"', "not encrypted.*plain_listen = true"),
        ('device = "a"\n[broker]\nhost = "lot.local"', "plain_listen"),
        (
            'device = "a"\n[broker]\nproxies = ["haproxy"]',
            "'haproxy'; write an address or a network",
        ),
        (
            'device = "a"\n[[neighbour]]\nname = "b"\nhost = "192.0.2.7"',
            "b is on another machine, .*flockmq fleet enroll.*or write plain_listen = true",
        ),
        (
            'device = "a"\n[discovery]\nseeds = ["192.0.2.7:1883"]',
            'seed "192.0.2.7:1883" is on another',
        ),
        (
            'device = "a"\n[tls]\nport = 1883',
            r"port in \[broker\] and port in \[tls\] are both 1883",
        ),
        (
            'device = "a"\n[ask]\n[http]\ngrpc_port = 8080',
            r"port in \[http\] and grpc_port in \[http\] are both 8080; change one",
        ),
        ('device = "a"\n[http]\noperator = "desk"', r"operator in \[http\] .* needs \[tls\]"),
        (
            'device = "a"\n[tls]\nkey = "x"',
            r'unknown key "key" in \[tls\]; known keys: identity, host, port',
        ),
        (
            'device = "a"\n[home_assistant]\nprefix = "homeassistant "',
            "begins or ends with a space; remove it",
        ),
        (
            'device = "a"\n[ask.privacy]\nepsilonn = 1',
            r'unknown key "epsilonn" in privacy of \[ask\]; did you mean "epsilon"',
        ),
        (
            'device = "a"\n[broker.plugins]\n"a.B" = true',
            r'"NAME" in plugins of \[broker\] must be a table, not true or false',
        ),
    ],
)
def test_mistake_is_explained_in_one_line(tmp_path, text, reason):
    path = written(tmp_path, text)
    with pytest.raises(ConfigError, match=reason) as caught:
        load(path)
    assert str(path) in str(caught.value)
    assert "\n" not in str(caught.value)


def test_missing_or_unreadable_file_is_explained(tmp_path):
    with pytest.raises(ConfigError, match="cannot be read"):
        load(tmp_path / "nothing.toml")
    path = tmp_path / "latin.toml"
    path.write_bytes(b'device = "\xe9"')
    with pytest.raises(ConfigError, match="UTF-8"):
        load(path)


@pytest.mark.parametrize(
    ("text", "kind"),
    [
        ("", "static"),
        ('[[neighbour]]\nname = "b"\nhost = "localhost"', "static"),
        ("[discovery]\nmdns = true", "nearest"),
        ('[discovery]\nseeds = ["[::1]:1883"]', "nearest"),
        ('[topology]\nkind = "ring"\n[discovery]\nmdns = true', "ring"),
        ('[topology]\nkind = "full"', "full"),
    ],
)
def test_topology_depends_on_the_discovery_by_default(tmp_path, text, kind):
    assert load(written(tmp_path, f'device = "a"\n{text}')).kind == kind


def test_other_machines_need_tls(tmp_path):
    text = """device = "a"
        [tls]
        [[neighbour]]
        name = "b"
        host = "192.0.2.7"
        [discovery]
        seeds = ["192.0.2.8:8883"]"""
    config = load(written(tmp_path, text))
    assert (config.tls.host, config.tls.port) == ("0.0.0.0", 8883)
    assert config.tls.identity == str(tmp_path / "identity")
    assert config.links_port == 8883
    with pytest.raises(ConfigError, match="plain MQTT is not encrypted"):
        load(written(tmp_path, text + '\n[broker]\nhost = "0.0.0.0"'))


@pytest.mark.parametrize("host", ["127.0.0.1", "127.0.0.5", "::1", "localhost"])
def test_loopback_needs_no_permission(tmp_path, host):
    assert load(written(tmp_path, f'device = "a"\n[broker]\nhost = "{host}"')).broker.host == host


def test_password_for_a_foreign_broker_is_tried_with_and_without_trailing_space(tmp_path):
    path = tmp_path / "p"
    path.touch(mode=0o600)
    text = (
        'device = "a"\n[[hub]]\nhost = "h"\nintegrity = "none"\nusername = "u"\npassword_file = "p"'
    )
    (hub,) = load(written(tmp_path, text)).hub
    for saved, passwords in ((b" pw \n", [b" pw", b" pw "]), (b"p\xe4\n", [b"p\xe4"])):
        path.write_bytes(saved)
        address, seen = hub.at().address, []
        for _ in passwords:
            seen.append(address.password)
            address = address.after(BrokerRefusedError(4))
        assert seen == passwords
        assert address.password == passwords[0]
        assert address.after(BrokerRefusedError(3)) == address


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_file_saved_on_windows_is_read(tmp_path, encoding):
    path = tmp_path / "device.toml"
    path.write_bytes('device = "yard"\r\n[broker]\r\nport = 7\r\n'.encode(encoding))
    config = load(path)
    assert (config.device, config.broker.port) == ("yard", 7)


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("device = \N{LEFT DOUBLE QUOTATION MARK}a\N{RIGHT DOUBLE QUOTATION MARK}", 'write " inst'),
        ('device = "a"\n\N{NO-BREAK SPACE}site = "b"', "line 2 .* only looks like a space"),
        ("device = lot-1", 'write text in "quotes"'),
        ("[store]\nkeep = 24h  # a day", 'line 2 has 24h without quotes; write "24h"'),
        ("[ask]\ndeadline_ms = 10,000", "line 2 has a number with a comma"),
        ("[ask]\ndeadline_ms = 10 000", "line 2 has a number with a comma or space"),
        ("[ask]\nx = .5", r'line 2 has the number .5; write 0.5, or "\.5" for text$'),
        ("[ask]\nx = [1, -5.] # x", r"write -5\.0,"),
        ("[ask]\nx = 007", "write 7,"),
        ("x = 1\nx = 2", "the same key appears twice; remove one"),
        ("x = ", "complete the last line"),
        ('[model.options.inputs]\nLüftung = "a"', 'line 2 .* need quotes; write "Lüftung"$'),
        ("[model.options]\ninputs = { Öl-2 = 1 }", 'line 2 .* need quotes; write "Öl-2"$'),
        ('device = """a', "close the quote or bracket that is still open"),
    ],
)
def test_syntax_error_is_explained_by_its_cause(tmp_path, text, reason):
    path = tmp_path / "device.toml"
    path.write_text(text, "utf-8")
    with pytest.raises(ConfigError, match=reason):
        load(path)


def test_password_in_an_address_is_not_logged(tmp_path):
    for text in (
        '[discovery]\nseeds = ["mqtt://anna:hunter2@lot-2:1"]',
        '[[hub]]\nhost = "mqtt://anna:hunter2@h"\nintegrity = "none"',
    ):
        with pytest.raises(ConfigError, match="password") as told:
            load(written(tmp_path, f'device = "a"\n{text}'))
        assert "hunter2" not in str(told.value)


TABLES = ["broker", "tls", "users", "discovery", "sensor", "model", "neighbour", "hub", "bridge"]
KEYS = ["host", "port", "factory", "features", "options", "seeds", "state", "identity", "key_file"]
VALUES = [
    "1",
    "1.5",
    "''",
    "'~'",
    "'~nobody/x'",
    "[]",
    "[1]",
    "['a']",
    "{}",
    "{ a = 1 }",
    "true",
    "nan",
]


@pytest.mark.slow
def test_values_of_any_type_are_accepted_or_explained(tmp_path):
    draw = Random(1)
    for _ in range(200):
        table, key, value = map(draw.choice, (TABLES, KEYS, VALUES))
        head = draw.choice(("[{}]", "[[{}]]", "{} = 1\n")).format(table)
        with contextlib.suppress(ConfigError):
            load(written(tmp_path, f'device = "a"\n{head}\n{key} = {value}'))
