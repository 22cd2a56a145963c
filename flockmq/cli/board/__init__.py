"""The command line on a board where `deploy/pi/install` has installed the service."""
