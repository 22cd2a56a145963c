"""Last wills: held for connected clients, replicated to neighbours, and published when a client is lost."""
