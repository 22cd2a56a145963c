"""The HTTP routes for images, live views and calibrations."""
