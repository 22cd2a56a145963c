"""Conversions of plain values: durations, JSON payloads, histograms and redacted secrets."""
