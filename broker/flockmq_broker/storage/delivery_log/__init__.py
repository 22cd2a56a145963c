"""The delivery log: stores each message once for all its later readers. See docs/developers/delivery-log.md."""
