"""The search's memory, traffic and lookups on large floors, for hours and days."""

import math
import random

import msgspec
import numpy as np
import pytest

from flockmq_agent.contract.messages import PayloadInvalid, decode, encode
from flockmq_agent.contract.payloads.floor import (
    SEARCH_KINDS_MAX,
    SEARCH_TILES_MAX,
    Coverage,
    FloorLayout,
)
from flockmq_agent.world.floor.geometry import contains
from flockmq_agent.world.floor.ground import Sector
from flockmq_agent.world.floor.hall import Hall, Shelf
from flockmq_agent.world.floor.places import PlaceQuery, centre_of, place_id, place_named
from flockmq_agent.world.floor.shared_tiles import SharedTiles
from flockmq_agent.world.search.grid import Grid
from flockmq_agent.world.search.ground import SearchedGround
from flockmq_agent.world.search.nearest import Claimed, Lookup
from flockmq_agent.world.search.sharing import Sharing
from flockmq_agent.world.search.tiles import tile_of
from flockmq_agent.world.state.writer_quotas import CLASS_QUOTAS
from tests.agent.world.search.searchers import rectangle

CANS = frozenset({"can"})


def square(side_m, corner_m=0):
    return Grid(Hall(rectangle(corner_m, corner_m, corner_m + side_m, corner_m + side_m)))


def roam(grid, side_m, robots, seconds, unsearched_s):
    """Let robots drive at random at 1 m/s. Return their ground, the tiles, and the size of each publish."""
    chance, tiles, sizes = random.Random(1), SharedTiles(), []
    team = {f"r{n}": SearchedGround(grid, CANS) for n in range(robots)}
    sharings = {name: Sharing(name, ground, unsearched_s) for name, ground in team.items()}
    poses = {name: [side_m / 2, side_m / 2, chance.uniform(0, 7)] for name in team}
    # A long run has a scan a minute, with a view that covers as much ground.
    step_s, view = (1, Sector(3, 70)) if seconds < 10_000 else (60, Sector(18, 70))
    for now_s in range(1, seconds, step_s):
        for name, ground in team.items():
            x, y, heading = poses[name]
            ahead = x + step_s * math.cos(heading), y + step_s * math.sin(heading)
            is_inside = 0 < min(ahead) <= max(ahead) < side_m
            poses[name] = [*ahead, heading] if is_inside else [x, y, chance.uniform(0, 7)]
            ground.set_tiles(tiles.of("map"))
            if covered := grid.covered(Coverage(tuple(view.outline(poses[name])))):
                ground.add_scan(covered, now_s, is_own=True)
            for level, tile in sharings[name].changes(now_s):
                layout = tile and FloorLayout(frame="map", searched=tile)
                sizes.append(len(encode(layout)) if layout else 0)
                tiles.set((name, level), layout, now_s * 10**9)
    return team, tiles.of("map"), sizes


@pytest.mark.long
@pytest.mark.parametrize(
    ("side_m", "seconds", "unsearched_s"),
    [
        pytest.param(100, 900, 300, marks=pytest.mark.slow),
        pytest.param(100, 86_400, 3_600, marks=pytest.mark.long),
        pytest.param(317, 10_800, 10_800, marks=pytest.mark.long),
    ],
)
def test_team_stores_and_sends_little_and_a_newcomer_knows_what_it_knows(
    side_m, seconds, unsearched_s
):
    grid = square(side_m)
    team, tiles, sizes = roam(grid, side_m, 4, seconds, unsearched_s)
    assert len(sizes) < 4 * seconds / 3
    assert sum(sizes) < 4 * seconds * 300
    assert sum(len(shared.tile.ages) for shared in tiles.values()) < grid.stated.open_cells

    newcomer = SearchedGround(grid, CANS)
    newcomer.set_tiles(tiles)
    seen_s = np.max([ground.heard_s for ground in team.values()], axis=0)[grid.is_open]
    since_s = seconds - unsearched_s
    searched = 1 - newcomer.share_left(since_s)
    assert 0.9 * (seen_s >= since_s + unsearched_s / 6).mean() < searched
    assert searched <= (seen_s >= since_s).mean()


def test_robot_that_stands_writes_rarely_and_deletes_its_tile_once_that_is_too_old():
    grid, tiles, written = square(10), SharedTiles(), []
    ground = SearchedGround(grid, CANS)
    sharing, view = Sharing("a", ground, 80), grid.covered(Coverage(rectangle(1, 1, 3, 3)))
    for now_s in range(1, 300):
        ground.set_tiles(tiles.of("map"))
        if now_s < 100:
            ground.add_scan(view, now_s, is_own=True)
        for name, tile in sharing.changes(now_s):
            written.append(tile)
            tiles.set(("a", name), tile and FloorLayout(frame="map", searched=tile), now_s * 10**9)
    assert 5 < len(written) < 12
    assert not tiles.by_frame


def test_two_robots_that_share_the_same_ground_at_once_never_both_leave_it_to_the_other():
    grid, tiles, shown = square(10), SharedTiles(), []
    view = grid.covered(Coverage(rectangle(1, 1, 3, 3)))
    elsewhere = [grid.covered(Coverage(rectangle(x, 5, x + 1, 6))) for x in range(1, 9)]
    sharings = {name: Sharing(name, SearchedGround(grid, CANS), 300) for name in "ab"}
    for now_s in range(1, 90):
        heard = tiles.of("map")  # the messages of one second cross
        for name, sharing in sharings.items():
            sharing.ground.set_tiles(heard)
            scan = view if now_s == 1 else elsewhere[min(now_s // 6, 7)]
            sharing.ground.add_scan(scan, now_s, is_own=True)
            for level, tile in sharing.changes(now_s):
                layout = tile and FloorLayout(frame="map", searched=tile)
                tiles.set((name, level), layout, now_s * 10**9)
        newcomer = SearchedGround(grid, CANS)
        newcomer.set_tiles(tiles.of("map"))
        shown.append(newcomer.share_left(-100))
    assert shown == sorted(shown, reverse=True)
    assert shown[-1] == sharing.ground.share_left(-100)


def test_largest_tiles_of_ten_hectares_fit_into_the_quota_of_their_device():
    grid = square(380)
    kinds = frozenset(f"{number:032}" for number in range(SEARCH_KINDS_MAX))
    ages_s = np.random.default_rng(1).uniform(0, 620, (64, 64))
    tile = tile_of(grid.stated, kinds, 600, grid.tiles[0], ages_s)
    payload, quota = encode(FloorLayout(frame="map", searched=tile)), CLASS_QUOTAS["floor"]
    assert len(grid.tiles) == SEARCH_TILES_MAX
    assert SEARCH_TILES_MAX * quota.cost(payload) + 4 * quota.small_cost < quota.bytes_max


@pytest.mark.parametrize("change", [{"ages": "AAAA"}, {"block": [0, 0, 2, 2]}, {"block": [0, 0, 4096, 1]}])  # fmt: skip
def test_tile_whose_ages_do_not_fit_is_invalid(change):
    grid = square(40)
    tile = msgspec.to_builtins(tile_of(grid.stated, CANS, 600, grid.tiles[0], np.ones((64, 64))))
    with pytest.raises(PayloadInvalid, match="does not fit"):
        decode("floor", msgspec.json.encode({"frame": "map", "searched": tile | change}))


@pytest.mark.parametrize("corner_m", [-7.3, 3_948_996.08])
def test_places_lie_within_the_walls_and_outside_of_solids_and_come_nearest_first(corner_m):
    def moved(points):
        return tuple((x + corner_m, y + corner_m) for x, y in points)

    walls, solid = moved([(0, 0), (70, 0), (0, 40)]), moved(rectangle(3, 3, 19, 9))
    ground = SearchedGround(Grid(Hall(walls, [Shelf(solid)])), CANS)
    ground.add_scan(ground.grid.covered(Coverage(moved(rectangle(0, 0, 40, 30)))), 1, is_own=True)
    none_given_up, (origin,) = np.zeros_like(ground.oldest_s), moved([(1, 1)])
    lookup = Lookup(ground, none_given_up, Claimed(None, [], 3), origin, 0, now_s=100)
    for unsearched_s in 50, 600:
        every = lookup.nearest(PlaceQuery(1_000, unsearched_s))
        assert lookup.nearest(PlaceQuery(3, unsearched_s)) == every[:3]
        assert (every[0].distance_m > 20) == (unsearched_s == 600)
        for place in every:
            assert contains(walls, *place.point)
            assert not contains(solid, *place.point)
            assert math.dist(centre_of(*place_named(place_id(*place.square))), place.point) < 1.1
