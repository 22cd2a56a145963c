"""The users file, and what people bring from Mosquitto."""
