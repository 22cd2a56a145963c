"""Last wills: registered for connected clients, replicated to neighbours, and published when a client is lost."""
