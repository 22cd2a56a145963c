"""Session migration: a persistent MQTT session follows its client to another device of the site.

docs/developers/protocol/session-migration.md has the formats and the known limits. The terms of this package, with
the names that they have in stored and transmitted fields:

- The owner (`holder`) is the device that has a session.
- The replica holder (`keeper`) is the neighbour that keeps a replica (`copy`) of each of the owner's sessions.
- A transfer (`loan`) sends a session or its replica from a source device to a destination device.
- A lineage (`line`) identifies one session across migrations. Within a lineage, the highest epoch wins.
- A global id is a message's position in its stream. A history says by these ids which messages a session has collected.
- The directory lists which device has which session or replica.
- A device is settled when its sessions have exactly the messages that its mesh has passed, so no delivery is pending.
"""
