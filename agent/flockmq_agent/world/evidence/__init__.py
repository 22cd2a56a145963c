"""The evidence behind a decision: which scans, poses and readings it used, and when they change or expire."""
