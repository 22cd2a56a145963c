"""This device's clocks, and what it knows about the clocks of others."""
