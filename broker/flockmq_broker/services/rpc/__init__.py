"""Calls between devices: requests and answers, as JSON or binary."""
