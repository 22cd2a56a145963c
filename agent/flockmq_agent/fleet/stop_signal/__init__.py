"""The permit to move, and the signal that tells the agents of a device that its robot must stop."""
