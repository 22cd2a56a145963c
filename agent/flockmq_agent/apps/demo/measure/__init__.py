"""Measures the demo: deliveries, latencies, healing times, memory and processor time."""
