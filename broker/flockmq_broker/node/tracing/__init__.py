"""Tells what a device does with messages on one topic, and why somebody does not get them (`flockmq trace`)."""
