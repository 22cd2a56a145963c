"""Federation of sites over a shared MQTT broker, the backbone.

Each site is a separate mesh with one active gateway. The gateway exports the messages that remote sites subscribe to,
and imports the messages that local devices subscribe to. Imported messages never enter the mesh's retained values.
"""
