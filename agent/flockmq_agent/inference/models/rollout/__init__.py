"""Adopts a new model version: checks its manifest, tries the model, then keeps it or rolls it back."""
