"""The topic contract (topics.md) as data, topic names, and the messages that the mesh delivers."""
