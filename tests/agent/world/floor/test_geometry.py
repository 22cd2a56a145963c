"""Outlines in which a corner is collinear with another side."""

from flockmq_agent.world.floor.geometry import flaw_of


def test_corner_that_touches_another_side_is_a_flaw():
    assert "crosses itself" in flaw_of([(0, 0), (4, 0), (4, 2), (2, 0), (0, 2)], 8)


def test_sides_on_one_straight_line_are_not_a_flaw_if_they_are_apart():
    u_shape = [(0, 0), (3, 0), (3, 2), (2, 2), (2, 1), (1, 1), (1, 2), (0, 2)]
    assert flaw_of(u_shape, 8) == ""
    assert flaw_of([(y, x) for x, y in u_shape], 8) == ""


def test_repeated_point_is_named():
    assert "a point twice in a row" in flaw_of([(0, 0), (4, 0), (4, 0), (4, 2)], 8)


def test_outline_may_begin_in_the_middle_of_a_side():
    assert flaw_of([(2, 0), (4, 0), (4, 2), (0, 2), (0, 0)], 8) == ""
