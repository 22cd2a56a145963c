"""Federated refitting of a classifier's last layer: `flockmq model refit`, and its side on devices."""
