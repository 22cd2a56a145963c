"""The rovers of `deploy/team` on flockmq, and the same rovers written by hand."""
