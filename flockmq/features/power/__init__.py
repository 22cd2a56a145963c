"""The power that a board measures itself, and the energy for a result."""
