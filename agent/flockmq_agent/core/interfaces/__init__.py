"""The protocols that a user's own sensors and features implement."""
