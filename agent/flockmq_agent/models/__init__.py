"""Model distribution: packaging, storing and transferring model files, and rolling out versions."""
