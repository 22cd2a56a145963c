"""Passes neighbours' records, timers and the driver's questions to the parts of the mesh that handle them."""
