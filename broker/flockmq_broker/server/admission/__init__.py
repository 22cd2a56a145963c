"""Who may connect: handshakes, logins, and limits on connections."""
