"""A session's outgoing queues: waiting messages, the in-flight window, and replies."""
