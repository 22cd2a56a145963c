"""Builds the shipped forecasters: simulates cities, trains, converts to int8 TFLite, and measures."""
