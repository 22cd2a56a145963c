"""From the output rows of a detection model to detections."""

import numpy as np
import pytest

from flockmq.features.cameras.detection.detections import (
    DETECTIONS_MAX,
    detections_of,
    match_names,
    overlaps,
    read_label_file,
    read_labels,
)
from flockmq_agent.contract.errors import SensorError
from flockmq_agent.engine.detection_outputs import COLUMNS
from flockmq_agent.models.label_files.label_notations import Labels, labels_of
from flockmq_agent.models.label_files.reader import LABELS_BYTES_MAX

LABELS = {0: "person", 2: "car", 7: "truck"}
A, B = (0.0, 0.0, 0.5, 0.5), (0.5, 0.5, 1.0, 1.0)


def rows(*found):
    """Return a model's output; each argument is box, class, score."""
    values = [[*box, kind, score] for box, kind, score in found]
    return np.array([values], np.float32).reshape(1, -1, COLUMNS)


def kinds(found, wanted=(), score_min=0.5):
    return [d.kind for d in detections_of(found, LABELS, wanted, score_min)]


def test_best_detection_comes_first_with_its_label():
    found = rows((A, 0, 0.6), (B, 2, 0.9))
    assert kinds(found) == ["car", "person"]
    best = detections_of(found, LABELS, (), 0.5)[0]
    assert best.box == B
    assert best.score == pytest.approx(0.9)


def test_class_that_was_quantised_is_rounded():
    assert kinds(rows((A, 1.9999994, 0.9))) == ["car"]


def test_low_scores_are_ignored():
    found = rows((A, 0, 0.49), (B, 2, 0.51))
    assert kinds(found) == ["car"]
    assert kinds(found, score_min=0.2) == ["car", "person"]


def test_only_wanted_kinds_are_returned():
    assert kinds(rows((A, 0, 0.9), (B, 2, 0.9)), wanted=("person",)) == ["person"]


def test_unnamed_class_is_called_by_its_number():
    assert kinds(rows((A, 99, 0.9))) == ["class-99"]
    (huge,) = kinds(rows((A, 1e30, 0.9)))
    assert len(huge) == 32


def test_two_labels_for_one_box_are_one_detection():
    nearly = (0.01, 0.0, 0.5, 0.5)
    assert kinds(rows((A, 2, 0.8), (nearly, 7, 0.9), (B, 2, 0.7))) == ["truck", "car"]


@pytest.mark.parametrize(
    "row",
    [
        ((0.5, 0.5, 0.5, 0.9), 0, 0.9),
        ((0.9, 0.5, 0.5, 0.9), 0, 0.9),
        ((1.5, 0.0, 2.0, 1.0), 0, 0.9),
        ((np.nan, 0.0, 1.0, 1.0), 0, 0.9),
        ((0.0, 0.0, 1.0, np.inf), 0, 0.9),
        (A, np.nan, 0.9),
        (A, 0, np.nan),
    ],
)
def test_row_without_a_valid_box_is_ignored(row):
    assert kinds(rows(row, (B, 2, 0.6))) == ["car"]


def test_box_is_clipped_at_the_edge():
    (found,) = detections_of(rows(((-0.2, 0.5, 1.3, 0.75), 0, 0.9)), LABELS, (), 0.5)
    assert found.box == (0.0, 0.5, 1.0, 0.75)


def test_number_of_detections_is_limited():
    side = 18
    boxes = [
        (row / side, column / side, (row + 1) / side, (column + 1) / side)
        for row in range(side)
        for column in range(side)
    ]
    found = rows(*((box, 0, 0.9) for box in boxes))
    assert len(detections_of(found, LABELS, (), 0.5)) == DETECTIONS_MAX
    assert detections_of(rows(), LABELS, (), 0.5) == []


def test_overlap_is_intersection_over_union():
    half = (0.0, 0.0, 0.5, 0.25)
    np.testing.assert_allclose(overlaps([A, B], [A, B, half]), [[1, 0, 0.5], [0, 1, 0]])
    assert overlaps([], [A]).shape == (0, 1)
    assert overlaps([A], []).shape == (1, 0)
    assert overlaps([(0, 0, 0, 0)], [(0, 0, 0, 0)]).item() == 0


THREE = {0: "person", 1: "car", 2: "truck"}


@pytest.mark.parametrize(
    ("text", "labels"),
    [
        ("person\ncar\n", {0: "person", 1: "car"}),
        ("0  person\n2  sports ball\n", {0: "person", 2: "sports ball"}),
        ("???\nperson\n???\ncar\n", {0: "person", 1: "???", 2: "car"}),
        ("person\n\ncar\n", {0: "person", 2: "car"}),
        ("x" * 50, {0: "x" * 32}),
        ("\ufeff0  person\r\n1  sports ball\r\n", {0: "person", 1: "sports ball"}),
        ("\ufeffperson\ncar\n", {0: "person", 1: "car"}),
        ("0: person\n1: car", {0: "person", 1: "car"}),
        ("0,person\n1,car", {0: "person", 1: "car"}),
        ('id;name\n0;"person"\n1;"car"', {0: "person", 1: "car"}),
        ("# COCO\n0  person\n", {0: "person"}),
        ("# COCO\nperson\ncar", {0: "person", 1: "car"}),
        ("0. person\n1. car\n2. truck", THREE),
        ("0) person\n1) car\n2) truck", THREE),
        ("0 - person\n1 - car\n2 - truck", THREE),
        ("0\tperson\n1\tcar\n2\ttruck", THREE),
        ("person,\ncar,\ntruck,", THREE),
        ("0,person,\n,,\n1,car,\n2,truck,", THREE),
        ("0.0;person\n1.0;car\n2.0;truck", THREE),
        ('"id","name"\n"0","person"\n"1","car"\n"2","truck"', THREE),
        ("name,id\nperson,0\ncar,1\ntruck,2", THREE),
        ("names:\n- person\n- car\n- truck", THREE),
        ("names:\n  0: person\n  1: car\n  2: truck", THREE),
        ("1 person\n2 car\n3 truck", {1: "person", 2: "car", 3: "truck"}),
        ("id,name\n1,person\n2,car", {1: "person", 2: "car"}),
        ("tench, Tinca tinca\ngoldfish", {0: "tench, Tinca tinca", 1: "goldfish"}),
        ("car\n2 wheeler\n4 wheeler", {0: "car", 1: "2 wheeler", 2: "4 wheeler"}),
        ("1 cent\n2 cent\n5 cent\n1 euro", {0: "1 cent", 1: "2 cent", 2: "5 cent", 3: "1 euro"}),
        ("1 cent\n2 cent\n3 cent", {0: "1 cent", 1: "2 cent", 2: "3 cent"}),
        ("30 km/h\n50 km/h\nstop", {0: "30 km/h", 1: "50 km/h", 2: "stop"}),
        ("nc: 2\nnames:\n- 30 km/h\n- 50 km/h", {0: "30 km/h", 1: "50 km/h"}),
        ("2-wheeler\n3-wheeler\n4-wheeler", {0: "2-wheeler", 1: "3-wheeler", 2: "4-wheeler"}),
        ("1-euro\n1-cent", {0: "1-euro", 1: "1-cent"}),
        ("1 euro\n2 euro\n5 cent", {0: "1 euro", 1: "2 euro", 2: "5 cent"}),
        ("names:\n  - 5 cent\n  - 1 euro", {0: "5 cent", 1: "1 euro"}),
        ("- 0 person\n- 1 car\n- 2 truck", THREE),
        ("0-person\n1-car\n2-truck", THREE),
        ("0 person\n2 vehicle\n7 vehicle", {0: "person", 2: "vehicle", 7: "vehicle"}),
        ("2 car\n5 bus\n7 truck", {2: "car", 5: "bus", 7: "truck"}),
        ('["person", "car", "truck"]', THREE),
        ('{"0": "person", "1": "car", "2": "truck"}', THREE),
        ('{"person": 0, "car": 1, "truck": 2}', THREE),
        (
            '{"architectures": ["Detr"], "id2label": {"0": "person", "1": "car", "2": "truck"}}',
            THREE,
        ),
        ('{"categories": [{"id": 1, "name": "person"}]}', {1: "person"}),
        ("nc: 3\nnames: [person, 'car', \"truck\"]", THREE),
        ("names: ['person', 'car',\n        'truck']  # three\nnc: 3", THREE),
        ("path: x\nnames:\n  0: person\n  1: car  # red\n  2: truck\n\ndownload: y\n", THREE),
        ("nc: 3\nnames:\n- person\n- car\n- truck\ntrain: images", THREE),
        ("{0: 'person', 1: 'car', 2: 'truck'}", THREE),
        ("{0: \"driver's seat\", 1: 'a, b'}", {0: "driver's seat", 1: "a, b"}),
        (
            "item {\n  id: 1\n  name: 'person'\n}\nitem {\n  name: 'car'\n  id: 3\n}",
            {0: "person", 2: "car"},
        ),
        ('// exported today\n["person", "car", "truck"]', THREE),
        ('# exported today\n["person", "car", "truck"]', THREE),
        ('```json\n["person", "car", "truck"]\n```\n', THREE),
        ("sep=;\nid;name\n0;person\n1;car\n2;truck", THREE),
        ("cafe\u0301\ntraffic\u00a0light", {0: "caf\u00e9", 1: "traffic light"}),
        ('item {\n  name: "/m/01g317"\n  id: 1\n  display_name: "person"\n}', {0: "person"}),
    ],
)
def test_labels_are_read_in_usual_formats(tmp_path, text, labels):
    path = tmp_path / "labels.txt"
    for encoding in ("utf-8", "utf-16") if text else ("utf-8",):
        path.write_text(text.removeprefix("\ufeff") if encoding == "utf-16" else text, encoding)
        assert read_labels(path) == labels


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("<annotation><name>person</name></annotation>", "one name on each line"),
        ("item {\n  name: 'person'\n}", "has no id or name"),
        ('{"model": {"classes": 3}}', "is not a valid class number"),
        ("{}", "it has no names"),
        ("[" * 50_000, "write one name on each line"),
        ("names: [person, car", "are not closed"),
        ("0 person\n1 car\nbus", "'bus' has no number"),
        ("n/a,person\n1,car\n2,truck", "'n/a,person' has no number"),
        ("", "it has no names"),
        ("# none yet", "it has no names"),
        ("id,name\n0,\n1,\n2,", "'0,' has no name"),
        ("0;person;red\n1;car;blue", "'0;person;red' has 3 columns"),
        ('0,c0,Dog\n1,c1,"Bell, chime"', "has 3 columns"),
        ("0,c0,Dog\n1,c1,Bell, chime", "has 3 columns"),
        ("no,code,word\n0,c0,Dog", "one is called name"),
        ("index,mid,name\n0,c0,Bell, chime", "put double quotes"),
        ("index,mid,name\n0,c0,", "has no name"),
        ("index,mid,name\n0,c0,Dog\n0,c1,Cat", "class 0 has several names"),
        ("0E+00,person\n1E+00,car", "'0E.00' is not a valid class number"),
        ("id\n0\n1\n2", "class numbers, but no names"),
        ("0: person\n1: car\n1: truck", "class 1 has several names"),
    ],
)
def test_labels_in_another_format_are_refused(tmp_path, text, reason):
    path = tmp_path / "labels.txt"
    path.write_text(text)
    with pytest.raises(SensorError, match=reason):
        read_label_file(path)


@pytest.mark.parametrize(
    "text",
    [
        'index,mid,display_name\n0,/m/09x0r,Dog\n1,/m/0ytgt,"Bell, chime"\n',
        '\ufeff"Name","Id","Colour"\r\n"Bell, chime","1","red"\r\n"Dog","0",\r\n',
        "index;id;name\n0;17;Dog\n1;4;Bell, chime",
        'index, id, name\n0, c00, Dog\n1, c01, "Bell, chime"',
        'LabelName,DisplayName\n/m/09x0r,Dog\n/m/0ytgt,"Bell, chime"',
        ',label,count\n0,Dog,12\n1,"Bell, chime",7',
        'index,name\n0,Dog\n1,"Bell, chime"',
    ],
)
def test_heading_of_a_table_selects_its_names(tmp_path, text):
    (path := tmp_path / "labels.csv").write_text(text)
    assert read_labels(path) == {0: "Dog", 1: "Bell, chime"}


@pytest.mark.parametrize(
    "title",
    [
        "Sounds",
        "Sounds,\n,\n",
        "Sounds of the yard, by Anna\nExported 2026-12-30\n",
        '"Sounds, all",\n2026,',
        "Sounds\nClasses:",
    ],
)
@pytest.mark.parametrize(
    "table",
    [
        "code,name\nd,Dog\nl,label",
        "sku;name\nd;Dog\nl;label",
        "id,name\n0,Dog\n1,label",
        "index\tmid\tdisplay_name\n0\t/m/0\tDog\n1\t/m/1\tlabel",
        "0,Dog\n1,label",
        "Dog,0\nlabel,1",
    ],
)
def test_title_rows_above_a_table_are_skipped(title, table):
    assert labels_of(f"{title}\n{table}").names == labels_of(table).names == {0: "Dog", 1: "label"}


@pytest.mark.parametrize(
    "title", ["Garden birds", "Garden birds,\n,", "Exported,2026-12-30\nby,Anna"]
)
@pytest.mark.parametrize(
    "table", ["id,species\n0,Jay\n1,Tit", "id,species\n1,Jay\n2,Tit", "Vogel;Nr\nJay;0\nTit;1"]
)
def test_title_is_skipped_above_any_heading_of_numbered_rows(title, table):
    names = labels_of(f"{title}\n{table}").names
    assert (names, [*names.values()]) == (labels_of(table).names, ["Jay", "Tit"])


def test_rule_below_the_heading_of_a_markdown_table_is_no_class():
    table = "| id | name |\n|---|:---|\n| 0 | Jay |\n| 1 | Tit |\n"
    assert labels_of(table).names == {0: "Jay", 1: "Tit"}


def test_line_that_no_table_could_have_is_refused():
    with pytest.raises(ValueError, match="too long"):
        labels_of("cat\n" + "dog " * 40_000)


@pytest.mark.parametrize("title", ["Name,Sounds", "Exported,2026-12-30\nby,Anna"])
def test_title_may_have_several_cells(title):
    assert labels_of(f"{title}\ncode,name\nd,Dog\nc,Cat").names == {0: "Dog", 1: "Cat"}
    assert labels_of("Exported,today\nsku,name\nd,Dog\nc,Cat").names == {0: "Dog", 1: "Cat"}


@pytest.mark.parametrize(
    "names",
    [
        ["box", "label, tag", "tape"],
        ["a,box", "b,label", "c,tape"],
        ["box", "tape", "label, tag", "pen, biro"],
    ],
)
def test_class_that_looks_like_a_heading_loses_none_above_it(names):
    assert labels_of("\n".join(names)).names == dict(enumerate(names))


def test_names_match_labels_in_any_case():
    labels = {0: "person", 1: "Sports Ball"}
    typed = ["Person", " sports ball", "class-7", "class-1", "cars"]
    meant, unknown = match_names(typed, labels)
    assert [*meant.values()] == ["person", "Sports Ball", "class-7"]
    assert unknown == ["class-1", "cars"]


def test_long_names_that_begin_alike_stay_apart(tmp_path):
    path = tmp_path / "labels.txt"
    signs = [f"regulatory--maximum-speed-limit-{limit}--g1" for limit in (30, 50, 100)]
    path.write_text("\n".join([*signs, "information--pedestrians-crossing--g1"]))
    labels = read_label_file(path).fit(None)
    assert len(set(labels.values())) == 4
    assert labels[1] == "regulatory-e6m5y7-limit-50--g1"
    assert labels[3] == "information--pedestrians-crossin", "release 0.3.0 called it so"
    meant, unknown = match_names([signs[1], "information--pedestrians-crossing--g1"], labels)
    assert ([*meant.values()], unknown) == ([labels[1], labels[3]], [])


@pytest.mark.parametrize("data", [None, b"\xff\xfe", b"x" * (LABELS_BYTES_MAX + 1)])
def test_invalid_file_of_labels_is_explained(tmp_path, data):
    path = tmp_path / "labels.txt"
    if data is not None:
        path.write_bytes(data)
    with pytest.raises(SensorError, match=r"labels\.txt"):
        read_label_file(path)


def test_number_of_labels_must_fit_the_model():
    coco = Labels({number: f"n{number}" for number in range(80)})
    assert coco.fit(80) == coco.names
    assert coco.fit(79, may_name_nothing=True) == coco.names
    for classes in (79, 81, 91):
        with pytest.raises(
            ValueError, match=f"has {classes} classes, but the labels file has 80 names"
        ):
            coco.fit(classes)
    label_map = Labels({1: "person", 2: "car"}, counts_background=True)
    assert label_map.fit(3) == {1: "person", 2: "car"}
    assert label_map.fit(2) == label_map.fit(None) == {0: "person", 1: "car"}


@pytest.mark.parametrize(("classes", "may_name_nothing"), [(90, True), (91, False)])
def test_coco_names_without_gaps_get_the_numbers_of_rfdetr_and_detr(classes, may_name_nothing):
    known = {0: "person", 11: "stop sign", 16: "dog", 62: "tv", 73: "book", 79: "toothbrush"}
    coco = Labels({number: f"n{number}" for number in range(80)} | known)
    names = coco.fit(classes, may_name_nothing=may_name_nothing)
    assert [names[number] for number in (1, 13, 18, 72, 84, 90)] == list(known.values())
    assert coco.fit(80) == coco.fit(80, may_name_nothing=True) == coco.names


def test_names_that_pass_for_numbered_ones_are_explained():
    labels = labels_of("7 Up\n3 Musketeers")
    with pytest.raises(ValueError, match="belong to the names, number the lines: `0 7 Up`"):
        labels.fit(2)
    assert labels_of("0 7 Up\n1 3 Musketeers").fit(2) == {0: "7 Up", 1: "3 Musketeers"}
