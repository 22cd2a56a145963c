"""Sends latest values as datagrams straight to the devices that subscribe to them, bypassing the links."""
