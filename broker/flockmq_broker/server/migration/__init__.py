"""Sessions that move with their clients to other devices; docs/developers/moving-sessions.md has the design."""
