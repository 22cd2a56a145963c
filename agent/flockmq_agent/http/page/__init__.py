"""The live page of a device: the fleet as that device sees it.

page        adds the page to the HTTP server, and answers what the browser asks
files       the page's files, which browsers keep
live        the live feed: one stream of changes for all open pages
fleet_view  the fleet as records for the browser, and what has changed
topics      a searchable tree of topics with their values
browser/    the page itself, without a build step
"""
