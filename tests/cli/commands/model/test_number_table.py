"""Tables of numbers, as programs and spreadsheets save them."""

import pytest

from flockmq.cli.commands.model.learning.number_table import read_number_table
from flockmq_agent.contract.errors import ModelUnusable

NUMBERS = [[1.5, 0.25, -3, 12.125], [0.5, 12.5, 2, 7.25]]


def read(folder, text):
    path = folder / "x.csv"
    path.write_bytes(text.encode())
    return read_number_table(path).tolist()


@pytest.mark.parametrize(
    "text",
    [
        "1.5,0.25,-3,12.125\n0.5,12.5,2,7.25\n",
        "1.500000e+00 2.500000e-01 -3.000000e+00 1.212500e+01\n5.0e-01 1.25e+01 2e+00 7.25e+00\n",
        "# x y z w\n1.5 0.25 -3 12.125\n.5 12.5 2. 7.25\n",
        'x,y,z,w\n"1,5","0,25","-3,0","12,125"\n"0,5","12,5","2,0","7,25"\n',
        "x;y;z;w\r\n1,5;0,25;-3;12,125\r\n0,5;12,5;2;7,25\r\n;;;\r\n",
        "sep=;\n;x;y;z;w;\n;;;;;\n;1,5;0,25;-3;12,125;\n;0,5;12,5;2;7,25;\n",
        "sep=|\n1.5|0.25|-3|12.125\n0.5|12.5|2|7.25",
        "Lager 7; Halle, Nord\n1,5\t0,25\t-3\t12,125\n0,5\t12,5\t2\t7,25\n",
        "1,5  0,25  \u22123  12,125\n0,5  12,5  2  7,25\n",
        ",x,y,z,w\n0,1.5,0.25,-3.0,12.125\n7,0.5,12.5,2.0,7.25\n",
        ",0,1,2,3\n0,1.5,0.25,-3.0,12.125\n1,0.5,12.5,2.0,7.25\n",
        "0,1,2,3\n1.5,0.25,-3.0,12.125\n0.5,12.5,2.0,7.25\n",
        "Stand;2026\nx;y;z;w\nmm;mm;mm;mm\n1,5;0,25;-3;12,125\n0,5;12,5;2;7,25",
    ],
)
def test_table_is_read(tmp_path, text):
    assert read(tmp_path, text) == NUMBERS


@pytest.mark.parametrize(
    ("text", "numbers"),
    [
        ("1,5;100.000\n2,5;90.000", [[1.5, 100_000], [2.5, 90_000]]),
        ("1,5;1.234,5", [[1.5, 1234.5]]),
        ('"1,234",2.5', [[1234, 2.5]]),
        ("0.500;1.250", [[0.5, 1.25]]),
        ("1;2;3", [[1, 2, 3]]),
        ("0,1,2\n3,4,5", [[0, 1, 2], [3, 4, 5]]),
        ("0,1\n0.5,1.5", [[0, 1], [0.5, 1.5]]),
        (",0,1\n0,0.5,1.5", [[0.5, 1.5]]),
        ("0\n1.5", [[0], [1.5]]),
        ("007,1700000000000000000", [[7, 1.7e18]]),
        ("5\n7.5", [[5], [7.5]]),
    ],
)
def test_all_cells_show_what_marks_mean(tmp_path, text, numbers):
    assert read(tmp_path, text) == numbers


@pytest.mark.parametrize(
    ("text", "says"),
    [
        (
            "100.000;200.000",
            "line 1 has 100.000, which may be 100.000 or 100000; save the table without",
        ),
        ('a,b\n"1,250","2"', "line 2 has 1,250, which may be 1.250 or 1250"),
        ("1;2\n3;n/a", "line 2 has 'n/a', which is not a number"),
        ("1,2\n3,nan", "line 2 has 'nan'"),
        ("1;2\n3;;4", "line 2 has ''"),
        ("1;2\n3", "line 2 has 1 numbers, but other lines have 2"),
        ("day,v\n2024-01-01,1\n2024-01-02,2", "line 3 has '2024-01-02', which is not a number"),
        ("12%;5%", "line 1 has '12%', which is not a number"),
        ("1|2\n3|4", r"line 2 has '3\|4', which is not a number"),
        ("NaN,1\n2,3", "line 1 has 'NaN'"),
        ("a;b", "it has no numbers"),
        ("", "it has no numbers"),
    ],
)
def test_unclear_table_is_explained(tmp_path, text, says):
    with pytest.raises(ModelUnusable, match=says):
        read(tmp_path, text)
