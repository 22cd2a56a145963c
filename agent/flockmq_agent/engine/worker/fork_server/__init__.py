"""The fork server: a process with the runtimes already imported, which forks workers in milliseconds."""
