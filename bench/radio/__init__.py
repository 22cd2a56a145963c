"""The emulated radio of `python -m bench radio`, and the programs on both sides of it."""
