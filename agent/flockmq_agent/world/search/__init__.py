"""Which ground the fleet's scans have covered lately, and where a robot should search next.

    track reports ─> scans ─> ground ─> search ─> the rows of `unsearched_s`
                               │  ▲        └─ headway: gives up what cannot be seen
                       sharing ▼  │
                        tiles on `floor/` ─> overview, for the dashboard

`grid` divides the floor plan into cells. This package does no I/O and reads no clock. It needs numpy, so only a device
that searches, or that shows a search, imports it.
"""
