"""A member's identity: its certificate and role, its folder of keys, revocation lists, and TLS contexts."""
