"""What a user's own sensor and features must offer."""
