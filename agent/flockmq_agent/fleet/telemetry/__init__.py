"""What a device publishes about itself and its surroundings."""
