"""Deterministic simulator: runs real meshes in one process on virtual time, with random faults and checkers."""
