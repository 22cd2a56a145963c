"""Local users, who log in with a name and a password."""
