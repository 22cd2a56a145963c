"""The broker without its sockets: routes messages to sessions, and manages their subscriptions and rights."""
