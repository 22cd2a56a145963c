"""Simulation runs: single seeds, sweeps over many seeds, shrinking, and reports."""
