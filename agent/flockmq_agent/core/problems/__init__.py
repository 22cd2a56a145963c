"""Problem detection: one list of problems for the live page, `flockmq status` and `top`, `/healthz` and metrics."""
