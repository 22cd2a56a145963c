"""The part that publishes a device's status report and problems."""
