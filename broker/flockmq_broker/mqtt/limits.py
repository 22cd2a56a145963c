"""The limits of MQTT packets, each with its reason. For sessions and connections see `server/limits.py`."""

from typing import Final

KIB: Final = 1024
MIB: Final = 1024 * 1024

# Topic names and filters. MQTT allows 65,535 bytes. Topics of the contract have at most 200, and a topic is a key in
# several tables. The levels limit the depth of the trie. Both values are generous estimates.
TOPIC_BYTES_MAX: Final = 1024
TOPIC_LEVELS_MAX: Final = 64

# Enough for zigbee2mqtt's list of 200 devices, or an image. Equal to LARGE_MESSAGE_BYTES_MAX in
# `flockmq_broker/mesh/limits.py`.
MESSAGE_BYTES_MAX: Final = MIB

# The properties of one MQTT 5 message. AWS IoT accepts 8 KiB. They are parsed in one go, which takes 1 ms for 16 KiB of
# the shortest possible properties.
PROPERTIES_BYTES_MAX: Final = 16 * KIB

# A client id is a key in several tables and appears in logs. The standard demands at least 23 bytes.
CLIENT_ID_BYTES_MAX: Final = 256

# The body of a CONNECT: a will of 64 KiB with its topic, and 15 KiB for user name and password, such as a token. A
# client that is not authenticated may use no more memory.
CONNECT_BYTES_MAX: Final = 80 * KIB

# The body of an accepted PUBLISH: topic length, topic, packet id and payload. A longer body, up to MQTT's 256 MB, is
# read to its end and dropped, since a client that is disconnected in mid-packet would resend it for ever. None of it is
# buffered, and it is read within the time slice of all clients.
PACKET_BYTES_MAX: Final = MESSAGE_BYTES_MAX + TOPIC_BYTES_MAX + 4

# The body of any other packet: a SUBSCRIBE with 20,000 filters of 50 bytes. Some clients, such as mqtt.js, send all
# their filters in one when they reconnect.
REQUEST_PACKET_BYTES_MAX: Final = MIB
