"""Runs models on Coral Edge TPUs: finds the accelerators, assigns each to one model, and supervises its worker."""
