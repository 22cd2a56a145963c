"""The payloads of the topic contract (topics.md), with their limits, errors and rules for text."""
