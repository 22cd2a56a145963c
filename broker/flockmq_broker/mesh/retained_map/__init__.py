"""The last-writer-wins map of retained values, as a data structure. `retained/` has its protocols."""
