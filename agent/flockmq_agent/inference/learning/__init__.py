"""Learns labels from people: what a model's features look like when somebody says what they show."""
