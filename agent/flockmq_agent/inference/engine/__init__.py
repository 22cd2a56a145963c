"""Local inference: the worker process that runs a model, its client, and the loop that supplies inputs."""
