"""Makes a wireless device a leaf of the mesh: one link (the uplink) carries its traffic, and the others are spares."""
