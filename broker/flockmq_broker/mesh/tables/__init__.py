"""What a device knows about streams, origins and interests. These data structures send nothing."""
