"""Limits of the live page, with the reason for each number."""

from typing import Final

from flockmq_broker.mqtt.limits import KIB, MIB

UPDATE_S: Final = 0.2
"""Between two updates of a page. Five a second look live."""
CPU_SHARE_MAX: Final = 0.03
"""Of one core, for the updates of all pages. On a slow device with many pages, updates become rarer instead."""
UPDATE_S_MAX: Final = 2.0
"""They are never rarer than this: a page that gets nothing for five seconds connects again."""
PAGES_MAX: Final = 64
"""Half of the HTTP server's connections."""
SITES_MAX: Final = 8
"""Other sites that a device remembers for its page. Each has a world of about 1 MB, and sends up to 1 Mbit/s."""
FRAMES_MAX: Final = 10
"""Updates that wait for one page: two seconds. A page that reads more slowly gets the whole state when it can."""
PING_S: Final = 20.0
"""How often a page must show that it is still there. A browser that sleeps does not answer."""
TICKETS_MAX: Final = 64
TICKET_S: Final = 10.0
"""Between a page's request for a ticket and its stream; usually a round trip."""

OBSTACLES_MAX: Final = 1_000
"""Obstacles sent to the page; more cannot be told apart on a screen."""

VALUES_BYTES_MAX: Final = 16 * MIB
"""Topics and payloads of messages that are not retained, only while a page is open. Holds about 40,000 small ones."""
VALUE_OVERHEAD_BYTES: Final = 300
"""What Python adds to a topic and its value; measured."""
VALUE_S: Final = 600.0
"""How long the topic of a message that is not retained is shown: those of calls are never used again."""
ROWS_MAX: Final = 1_000
"""Topics in one answer. The page asks for 100 at first."""
BRANCHES_MAX: Final = 32
"""Open branches of the tree, which are all asked for at once."""
PREVIEW_BYTES: Final = 160
"""Of a value, in the list of topics: a line."""
VALUE_BYTES: Final = 16 * KIB
"""Of a selected value, until the user asks for all of it."""
SEARCH_STEP: Final = 5_000
"""Topics that are searched at once, in about half a millisecond."""
SEARCH_MESSAGES: Final = 200
"""Readings that are searched at once, in about half a millisecond."""
QUIET_S: Final = 60.0
"""A reading that is older no longer comes. Battery sensors may be slower, but then their age is worth a look. Guess."""
SHOWN_CHARACTERS: Final = 80
"""Of a text or an array in the list of readings."""
ANSWER_S: Final = 0.5
"""How long an answer about topics serves other pages that ask the same."""
ANSWERS_MAX: Final = 32
PUBLISH_BYTES_MAX: Final = 2 * MIB
"""A request to publish: a payload of 1 MiB as a JSON string, with some escaped characters."""
