"""Connections to third-party brokers: bridges, whose clients join the mesh, and hubs, through which devices link."""
