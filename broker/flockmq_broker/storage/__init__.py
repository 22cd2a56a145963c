"""Everything that survives a restart: the state store and the delivery log."""
