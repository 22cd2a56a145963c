"""A device's own model, and what connects it to versions, labels and other devices' workers."""
