"""`flockmq model`: creates, signs and publishes versions of models."""
