"""Hubs: third-party brokers that relay links between devices that cannot reach each other directly."""
