"""The commands that teach labels and refit models, and `flockmq model pack --examples`."""
