"""Remote procedure calls between devices, with JSON or binary requests and answers."""
