"""The delivery log: each message once, for all who read it later. docs/developers/delivery-log.md explains it."""
