"""Gives agents, models and rules the fleet's merged values in a plain form."""
