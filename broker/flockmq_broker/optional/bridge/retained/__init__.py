"""Reconciles retained values between the mesh and a third-party broker."""
