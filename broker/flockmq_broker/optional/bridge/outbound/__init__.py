"""The direction of a bridge from the mesh to a third-party broker."""
