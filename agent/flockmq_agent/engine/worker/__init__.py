"""The worker process that runs a model, and the code that controls it."""
