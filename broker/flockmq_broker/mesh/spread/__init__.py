"""Dissemination of bundles: from their origin to every device (broadcast trees) or to a single device (unicast)."""
