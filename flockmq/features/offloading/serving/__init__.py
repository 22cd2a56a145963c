"""Model serving: runs a model or stage for local and remote requests, with a queue and an answer cache."""
