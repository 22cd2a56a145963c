"""What the page has of the fleet."""

from flockmq_agent.http.page.fleet_view import ViewSection


def test_values_that_were_left_out_come_when_there_is_room():
    section = ViewSection(lambda key, value: (key, value), 2)
    first = {"a": "1", "b": "2", "c": "3", "d": "4"}
    assert section.update(first) == {"a": "1", "b": "2"}
    assert section.left_out == 2
    second = {key: first[key] for key in "bcd"}
    assert section.update(second) == {"a": None, "c": "3"}
    assert section.left_out == 1
    assert section.update(dict(second)) == {}
    assert section.update({"d": "4"}) == {"b": None, "c": None, "d": "4"}
    assert section.left_out == 0
