"""The agent that runs on each device: typed messages, the world (a CRDT reducer), sensors and inference."""
