"""`flockmq stops`, `release` and `hall`, and the checks that `flockmq doctor` makes of a robot."""
