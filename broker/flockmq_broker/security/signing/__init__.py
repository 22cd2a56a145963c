"""Integrity tags of bundles, and signatures of model manifests."""
