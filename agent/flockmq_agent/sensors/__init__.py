"""The built-in sensors, such as the camera, and the code that runs sensors and publishes their observations."""
