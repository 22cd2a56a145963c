"""The states that say whether a device has caught up. `fleet/catch_up/` decides between them."""

from typing import Final

CATCHING_UP: Final = "catching_up"
CAUGHT_UP: Final = "caught_up"
ALONE: Final = "alone"
CATCH_UP_STATES: Final = CATCHING_UP, CAUGHT_UP, ALONE

CATCH_UP_S: Final = 6.0
"""How long a starting device waits for a link, and how long operations wait for a device that is catching up. After a
long absence, its neighbours dial it every five seconds. amqtt and aiomqtt wait ten seconds for an acknowledgement."""
