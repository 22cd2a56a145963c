"""The protocols for retained values: merging, expiry, and reconciliation with neighbours."""
