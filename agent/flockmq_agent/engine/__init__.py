"""Runs models: the worker process, its runtimes and tensors, and the client that calls it."""
