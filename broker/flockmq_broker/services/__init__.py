"""Services on top of a running node: remote procedure calls, discovery, credentials and tracing."""
