"""The interface of sensors, what runs them, and the camera."""
