"""The pages of docs/reference/ describe the code as it is."""

import os
import subprocess
import sys
from typing import get_args

import msgspec
import pytest

from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.core.config.tables.inputs import GridInput, NearestInput
from flockmq_agent.core.config.tables.types import ConfigTable
from flockmq_agent.inference.local.floor_inputs import read_floor_table
from flockmq_broker.server.links.topology import TopologyKind
from tests.support.paths import ROOT
from tools.reference import FOLDER, PAGES, keys, page
from tools.reference.markdown import tables_without_repeats


class Undescribed(msgspec.Struct):
    """A table."""

    colour: str = ""


@pytest.mark.parametrize("name", PAGES)
def test_page_is_up_to_date(name):
    assert (FOLDER / name).read_text().split("\n") == page(name).split("\n"), "run `make reference`"


def test_key_without_a_docstring_is_refused(monkeypatch):
    monkeypatch.setattr(keys, "ROOTS", {Undescribed: "new"})
    with pytest.raises(ValueError, match=r"Undescribed\.colour"):
        page("keys.md")


def test_long_repeats_become_a_link_and_short_or_required_ones_stay():
    long, short, required = ("`a`", "", "word " * 60), ("`b`", "", "word"), ("`c`", "required", "")
    sections = {"first": [long, short, required], "second": [long, required], "third": [short]}
    tables = tables_without_repeats(("key", "default", "meaning"), sections)
    (first,), (second, link), (third,) = tables.values()
    assert "`a`" in first and "`a`" not in second
    assert link == "As for [first](#first): `a`."
    assert "`c`" in second and "`b`" in third


def test_every_table_has_a_heading_of_its_own():
    headings = keys.headings()
    assert len(set(headings.values())) == len(headings)
    assert set(ConfigTable.__subclasses__()) <= {base for one in headings for base in one.__mro__}


def test_every_kind_of_topology_is_explained():
    text = (FOLDER / "keys.md").read_text()
    assert [kind for kind in get_args(TopologyKind) if f"`{kind}` dials" not in text] == []


@pytest.mark.parametrize(
    ("struct", "valid", "key"),
    [
        (NearestInput, {"nearest": 4}, "range_m"),
        (NearestInput, {"nearest": 4}, "view_deg"),
        (GridInput, {"grid": [4, 4]}, "cell_m"),
    ],
)
def test_inputs_accept_the_range_that_their_tables_declare(struct, valid, key):
    (kind,) = (each.type for each in msgspec.inspect.type_info(struct).fields if each.name == key)
    declared = getattr(kind, "types", [kind])[0]
    for bound, beyond in ((declared.ge, 0.99), (declared.le, 1.01)):
        read_floor_table("input", valid | {key: bound})
        with pytest.raises(ConfigError, match=key):
            read_floor_table("input", valid | {key: bound * beyond})


@pytest.mark.long
def test_pages_depend_on_no_terminal_environment_or_optional_package():
    absent = ["cv2", "onnx", "onnxruntime", "ai_edge_litert", "grpc", "jq", "picamera2"]
    program = (
        f"import sys; sys.modules.update(dict.fromkeys({absent}))\n"
        "from tools.reference import PAGES, page\n"
        "sys.stdout.buffer.write(''.join(map(page, PAGES)).encode())"
    )
    unusual = os.environ | {"COLUMNS": "30", "LC_ALL": "C", "FLOCKMQ_HOST": "::1"}
    written = subprocess.check_output([sys.executable, "-c", program], cwd=ROOT, env=unusual)
    assert written.decode() == "".join(map(page, PAGES))
