"""Pictures for a device's own model, from a camera or a topic."""
