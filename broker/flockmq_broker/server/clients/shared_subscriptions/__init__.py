"""Shared subscriptions: the members of `$share/{name}/{filter}` on all devices divide its messages among them."""
