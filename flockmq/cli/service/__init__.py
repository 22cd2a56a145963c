"""The installed systemd service: its files, and the notifications that a device sends to it."""
