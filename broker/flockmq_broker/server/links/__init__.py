"""Links to neighbours, dialled or accepted: one per neighbour."""
