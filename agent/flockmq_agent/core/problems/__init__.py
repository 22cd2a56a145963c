"""What is wrong in the fleet: one list for the page, `flockmq status` and `top`, `/healthz` and metrics."""
