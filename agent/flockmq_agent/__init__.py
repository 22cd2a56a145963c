"""What a device knows and decides: messages, the world, inference."""
