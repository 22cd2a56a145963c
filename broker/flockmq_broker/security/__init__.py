"""Identities, the certificate authority, users, access control and signatures."""
