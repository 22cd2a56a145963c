"""A mistake in any table of any TOML file gives one sentence."""

import json

import pytest
from msgspec import inspect

from flockmq.cli.connection.defaults import use_defaults
from flockmq.cli.output.text import print_json
from flockmq.features.cameras import sensor as camera
from flockmq.features.mqtt_sensors import sensor as mqtt
from flockmq.features.mqtt_sensors.mappings.options import MappingOptions, read_position_options
from flockmq.models.packing.case_file import read_cases
from flockmq_agent.contract.errors import AgentError
from flockmq_agent.core.config.device_config import Config, load
from flockmq_agent.core.config.tables.inputs import CameraInput, PicturesInput
from flockmq_agent.inference.local.picture_input import PictureSource
from tests.agent.core.config.device_toml import written
from tests.support.program import assert_one_line, run_cli

READERS = {
    Config: lambda table: load({"device": "a", **table}),
    camera.Options: lambda table: camera.make("a", table),
    mqtt.Options: lambda table: mqtt.make("a", table),
    MappingOptions: read_position_options,
    CameraInput: lambda table: PictureSource("image", {"camera": 0, **table}),
    PicturesInput: lambda table: PictureSource("image", {"pictures": "door", **table}),
}
NESTED = {
    "lists": "a = " + "[" * 1000 + "]" * 1000,
    "fewer lists": "a = " + "[" * 300 + "]" * 300,
    "tables": "a = " + "{a = " * 1000 + "1" + "}" * 1000,
    "dots": "a." * 20_000 + "a = 1",
    "quoted dots": "[" + '"a" . ' * 20_000 + "a]",
    "dots in tables": "a = " + ("{" + "a." * 99 + "a = ") * 50 + "1" + "}" * 50,
}


def with_unknown_key(kind):
    """Yield a value for each table within a type, in which that table has an unknown key, and the table's keys."""
    match kind:
        case inspect.Metadata():
            yield from with_unknown_key(kind.type)
        case inspect.UnionType():
            for each in kind.types:
                yield from with_unknown_key(each)
        case inspect.CollectionType():
            yield from (([value], keys) for value, keys in with_unknown_key(kind.item_type))
        case inspect.DictType():
            yield from (
                ({"name": value}, keys) for value, keys in with_unknown_key(kind.value_type)
            )
        case inspect.StructType():
            yield {"qqq": 1}, [field.encode_name for field in kind.fields]
            for field in kind.fields:
                for value, keys in with_unknown_key(field.type):
                    yield {field.encode_name: value}, keys


@pytest.mark.parametrize("form", READERS)
def test_unknown_key_is_explained_with_the_keys_of_its_table(form):
    for table, keys in with_unknown_key(inspect.type_info(form)):
        with pytest.raises(AgentError, match=f'unknown key "qqq".*known keys: {", ".join(keys)}'):
            READERS[form](table)


@pytest.mark.parametrize("text", NESTED.values(), ids=NESTED)
def test_deeply_nested_file_gives_one_sentence(tmp_path, text):
    path = written(tmp_path, text)
    for read in (load, read_cases, use_defaults):
        with pytest.raises(AgentError, match="nested more than 128 deep"):
            read(path)
    assert_one_line(run_cli("hall", "set", path), "nested more than")


@pytest.mark.parametrize(
    "text",
    [
        r'"\u001b[2J\n" = 1',
        r'zones."\u001b[2J" = 1',
        r'zones."\u009b2J" = [[0, 0], [1, 0], [1, 1]]',
    ],
)
def test_names_from_a_file_print_no_escape_characters(tmp_path, text):
    result = run_cli("hall", "set", written(tmp_path, text))
    assert_one_line(result, "2J")
    assert result.err.strip().isprintable()


def test_printed_json_keeps_its_control_characters_as_escapes(capsys):
    print_json(["\x1b\x7f\x9b ä"])
    printed = capsys.readouterr().out
    assert printed.strip().isprintable()
    assert json.loads(printed) == ["\x1b\x7f\x9b ä"]


@pytest.mark.parametrize("place", ["nowhere", "device.name", "floor.zones"])
def test_unknown_key_may_look_like_the_place_of_an_error(place):
    with pytest.raises(AgentError, match="unknown key"):
        load({"device": "a", f"x` - at `$.{place}": 1})
