"""The fleet's certificate authority: issues, renews and revokes certificates, and enrols devices."""
