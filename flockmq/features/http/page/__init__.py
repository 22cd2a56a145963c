"""The live page: a web dashboard of the fleet as one device sees it.

routes           adds the page to the HTTP server
requests         the JSON API: queries, and operators' actions
files            the page's static files, which browsers cache
live             the live feed: one stream of changes for all open pages
fleet_view       the fleet as records for the browser, with change detection
floor_records    the records of the map
map_objects      the objects of the map, from update to update
searched_ground  the map's record of the searched ground
steps            long work in short slices
commands         the records of the devices' commands
plan             the floor plan below the map
caption          the caption above the map
topics           a searchable tree of topics with their values
browser/         the front end, which needs no build step
"""
