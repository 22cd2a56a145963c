"""What waits for one client: messages, those in flight, and replies."""
