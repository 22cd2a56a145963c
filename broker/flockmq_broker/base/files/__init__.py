"""File handling: journals, state files, secrets, text encodings and disk errors."""
