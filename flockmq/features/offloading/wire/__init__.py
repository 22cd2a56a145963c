"""The wire format of offloaded requests and their answers."""
