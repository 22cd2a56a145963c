"""Measures the demo: deliveries, latencies, healing times, memory and CPU time."""
