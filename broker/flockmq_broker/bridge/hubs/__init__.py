"""Hubs: third-party brokers through which devices communicate that cannot reach each other."""
