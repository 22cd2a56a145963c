"""Anti-entropy and storage for the newest reading of each sensor, so that all devices agree on it."""
