"""Operator-signed documents (model manifests and settings): signing, validation and conflict resolution."""
