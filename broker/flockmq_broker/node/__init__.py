"""The node: connects the mesh, the server, bridges and storage, and runs them turn by turn."""
