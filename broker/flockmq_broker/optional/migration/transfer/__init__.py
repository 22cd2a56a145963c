"""Transfers a session or its replica from one device to another."""
