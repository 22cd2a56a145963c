"""The commands that publish, show, save and repeat messages."""
