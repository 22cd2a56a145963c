"""Limits of the live page, with the reason for each number."""

from typing import Final

from flockmq_broker.api.mqtt import KIB, MIB

UPDATE_S: Final = 0.2
"""Interval between two updates of a page. Five updates a second look live."""
CPU_FRACTION_MAX: Final = 0.03
"""CPU budget for updating all pages, as a fraction of one core. If it is exceeded, updates become less frequent."""
UPDATE_S_MAX: Final = 2.0
"""Maximum interval between updates. A page that receives nothing for five seconds reconnects."""
SLICE_S: Final = 0.002
"""CPU time after which an update lets the rest of the device run: less than a report takes to become a command."""
PAGES_MAX: Final = 64
"""Maximum number of open pages: half of the HTTP server's connections."""
FRAMES_MAX: Final = 10
"""Maximum number of updates queued for one page (two seconds). A slower page gets a full frame when it catches up."""
PING_S: Final = 20.0
"""Interval between WebSocket pings, which detect dead pages. A sleeping browser does not answer."""
TICKETS_MAX: Final = 64
TICKET_S: Final = 10.0
"""Lifetime of a ticket for the live feed. A page usually redeems its ticket within one round trip."""

OBSTACLES_MAX: Final = 1_000
"""Maximum number of obstacles without a place that are sent to the page; more cannot be told apart."""
OBJECTS_MAX: Final = 20_000
"""Maximum number of objects on maps: twice a warehouse with 10,000 landmarks. Their full frame has 2.5 MB."""
RADIUS_M_MAX: Final = 1_000.0
"""Largest radius that the map draws. The map grows to fit it, so a larger one would hide all else (an estimate)."""
SEARCHED_NS: Final = 1_000_000_000
"""Interval between two looks at the searched ground. A hectare is sent whole, in 7 kB, whenever it has changed."""
SHARED_MAX: Final = 100
"""Maximum number of counters, of sets and of tables that are sent to the page: about one screen of each."""
ELEMENTS_SHOWN: Final = 20
"""Number of a set's elements that the page lists: a few lines. It also shows the size."""
PLAN_BYTES_MAX: Final = 8 * MIB
"""Size limit of a floor plan, which is held in memory while it is sent. A drawing usually has under 1 MiB."""
CAPTION_BYTES_MAX: Final = KIB
"""Size limit of a caption with its command: a few lines above the map."""

VALUES_BYTES_MAX: Final = 16 * MIB
"""Memory limit for non-retained topics and payloads, held only while a page is open: about 40,000 small messages."""
VALUE_OVERHEAD_BYTES: Final = 300
"""Python's memory overhead for a topic and its value (measured)."""
VALUE_S: Final = 600.0
"""How long a non-retained topic is shown. The topics of calls, for example, are never used again."""
LOOKING_NS: Final = 10_000_000_000
"""How long the device keeps building an on-demand topic after a page has asked for it. Pages ask every second or so."""
LOOKED_AT_MAX: Final = 64
"""How many single topics pages can keep alive in that way. A page shows one or two at a time."""
LIVE_NS: Final = 2_000_000_000
"""How long a message counts as the present value of a command, which its device repeats every second. An older result
of a model is shown with its age."""
ROWS_MAX: Final = 1_000
"""Maximum number of topics in one response. The page asks for 100 at first."""
BRANCHES_MAX: Final = 32
"""Maximum number of open branches of the tree, which are all requested in one query."""
PREVIEW_BYTES: Final = 160
"""Length of a value's preview in the list of topics: one line."""
VALUE_BYTES: Final = 16 * KIB
"""Length to which a selected value is truncated, until the user asks for all of it."""
SEARCH_STEP: Final = 5_000
"""Number of topics searched before yielding to the event loop, which takes about half a millisecond."""
SEARCH_MESSAGES: Final = 200
"""Number of readings searched before yielding to the event loop, which takes about half a millisecond."""
QUIET_S: Final = 60.0
"""Age at which a reading is considered quiet. An estimate: battery sensors may be slower, but their age is then worth
checking too."""
SHOWN_CHARACTERS: Final = 80
"""Maximum length of a string or array in the list of readings."""
ANSWER_S: Final = 0.5
"""How long an answer is cached for other pages that make the same query."""
ANSWERS_MAX: Final = 32
PUBLISH_BYTES_MAX: Final = 2 * MIB
"""Size limit of a publish request: a payload of 1 MiB as a JSON string, with some escaped characters."""
