"""`flockmq broker`: runs only a broker and its links."""
