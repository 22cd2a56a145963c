"""Encodes and decodes wire protocol 1 (docs/developers/protocol.md)."""
