"""Model distribution: reading packages, storing and transferring model files, and rolling out versions."""
