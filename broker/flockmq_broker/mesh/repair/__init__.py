"""Anti-entropy: finds and fetches what a device missed during a network split or a restart."""
