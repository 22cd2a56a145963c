"""The invariants of the loop. They read the truth and the ledger, never the map of a device."""
