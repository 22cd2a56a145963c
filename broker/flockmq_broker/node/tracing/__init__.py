"""Diagnostics for `flockmq trace`: how a device routes one topic, and why a receiver does not get it."""
