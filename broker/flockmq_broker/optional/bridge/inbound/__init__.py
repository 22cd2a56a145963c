"""The direction of a bridge from a third-party broker into the mesh."""
